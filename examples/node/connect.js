// Connects to the streaming server. Shuts down cleanly on SIGINT or SIGTERM, and exits with status 1 on an error.
const nats = require('nats')
const streaming = require('node-nats-streaming')
const [url, ...servers] = (process.env.NATS_URL || 'nats://127.0.0.1:4222').split(',') // list all servers of a cluster
const clusterId = process.env.STAN_CLUSTER || 'test-cluster'

function connectNats () {
  return nats.connect({
    url, // without this, the library tries the default port before those in `servers`
    servers,
    encoding: 'binary',
    maxReconnectAttempts: -1,
    pingInterval: 3000, // detects a dead machine
    timeout: 5000 // skips a dead machine; the streaming library would not pass this option on
  })
}

function connect (clientId, whenConnected, { nc = connectNats(), ...options } = {}) {
  const connection = streaming.connect(clusterId, clientId, { nc, ...options })
  const fail = (error) => {
    console.error(String(error))
    process.exit(1)
  }
  connection.on('error', fail)
  connection.on('connection_lost', fail) // the session is lost, so the program must restart
  connection.on('connect', () => whenConnected(connection, fail))
  connection.on('close', () => process.exit())
  const end = () => {
    connection.close()
    setTimeout(fail, 5000, 'the server did not answer')
  }
  for (const signal of ['SIGINT', 'SIGTERM']) process.once(signal, end)
}

module.exports = Object.assign(connect, { clusterId, connectNats })
