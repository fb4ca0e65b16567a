// Orders in memory, on Express. Each is confirmed by mail, and nobody has thought of a mail that can't be sent.
//
//     node orders.js

const express = require('express')

const SENDING_MS = Number(process.env.SENDING_MS || 100)

const app = express()
const orders = []

app.use(express.json())

async function confirm(mail) {
  await new Promise((resolve) => setTimeout(resolve, SENDING_MS))
  if (!mail.includes('@')) throw new Error(`no address: ${mail}`)
}

app.get('/orders', (request, response) => {
  response.json(orders)
})

app.get('/report', (request, response) => {
  response.json({ mailed: true })
  setTimeout(() => confirm('the boss'), 300)
})

app.get('/snapshot', (request, response) => {
  response.json(orders)
})

app.put('/snapshot', express.json({ type: '*/*' }), (request, response) => {
  orders.splice(0, orders.length, ...request.body)
  response.end()
})

app.post('/orders', (request, response) => {
  orders.push(request.body.mail)
  response.status(201).json({ number: orders.length })
  confirm(request.body.mail)
})

app.listen(process.env.PORT || 3000)
