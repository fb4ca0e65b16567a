// Notes in memory, on Express with its default limits: no body over 100 kB, a snapshot's included.
//
//     node notes.js

const fs = require('fs')
const express = require('express')

const app = express()
let notes = []

app.use(express.json({ type: '*/*' }))

// As the method-override package does it.
app.use((request, response, next) => {
  request.method = request.query._method || request.method
  next()
})

app.get('/notes', (request, response) => {
  response.json(notes)
})

app.post('/notes', (request, response) => {
  notes.push(request.body)
  response.status(201).json({ count: notes.length })
})

// The archive is slow the first time that a copy needs it. The server hangs up meanwhile, and the note is still kept.
app.post('/archive', (request, response) => {
  const warm = `${request.body.archive}/${process.env.PORT}`
  const waitMs = fs.existsSync(warm) ? 0 : 1300
  fs.writeFileSync(warm, '')
  request.setTimeout(1200)
  setTimeout(() => response.status(201).json({ count: notes.push(request.body) }), waitMs)
})

app.get('/snapshot', (request, response) => {
  response.json(notes)
})

app.put('/snapshot', (request, response) => {
  notes = request.body
  response.json({ count: notes.length })
})

app.listen(process.env.PORT || 3000)
