// Connects to the streaming server. Shuts down cleanly on SIGINT or SIGTERM, and exits with status 1 on an error.
const streaming = require('node-nats-streaming')
const [url, ...servers] = (process.env.NATS_URL || 'nats://127.0.0.1:4222').split(',') // list all servers of a cluster
const clusterId = process.env.STAN_CLUSTER || 'test-cluster'
const natsOptions = {
  url, // without this, the library tries the default port before those in `servers`
  servers,
  maxReconnectAttempts: -1
}

function connect (clientId, whenConnected, options = natsOptions) {
  const connection = streaming.connect(clusterId, clientId, options)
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

module.exports = Object.assign(connect, { clusterId, natsOptions })
