// K8ShMiR's example service, as its paper describes it: Express, a fixed port on every interface, state in memory.
const express = require('express')

const app = express()
let value = 0
let index = 0

app.use(express.json())
app.use('/integer', (request, response, next) => {
  index = Number(request.header('log-index'))
  next()
})
app.get('/last-index', (request, response) => response.json({ index }))
app.get('/integer', (request, response) => response.json({ value }))
app.post('/integer', (request, response) => {
  const sign = { INC: 1, DEC: -1 }[request.body.op]
  if (sign) value += sign * request.body.value
  response.sendStatus(sign ? 201 : 500)
})
app.post('/integer/reset', (request, response) => {
  value = 0
  response.sendStatus(200)
})
app.listen(3000)
