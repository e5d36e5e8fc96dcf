// A queue member that reconnects, and finishes its job before it stops. Usage: node worker.js CHANNEL
const { randomUUID } = require('node:crypto')
const { on, once } = require('node:events')
const { setTimeout: sleep } = require('node:timers/promises')
const streaming = require('node-nats-streaming')
const { clusterId, connectNats } = require('./connect')

const clientId = `worker-${randomUUID()}` // a process ID is not unique among containers

// This function must be idempotent.
async function work (message) {
  console.log(`#${message.getSequence()} ${message.getData()}`)
}

async function consume (connection, channel, signal) {
  const options = connection.subscriptionOptions()
    .setDurableName('orders').setDeliverAllAvailable()
    .setManualAckMode(true).setMaxInFlight(1).setAckWait(10000)
  const subscription = connection.subscribe(channel, 'workers', options)
  subscription.on('ready', () => console.log(`subscribed to ${channel} as ${clientId}`))
  for (const event of ['error', 'timeout']) {
    subscription.on(event, (error) => connection.emit('error', error))
  }
  for await (const [message] of on(subscription, 'message', { signal })) {
    signal.throwIfAborted()
    await work(message).then(() => message.ack()).catch(console.error)
  }
}

// Runs until `controller` is aborted, by a signal or by an error of the connection.
async function session (channel, controller) {
  const nc = connectNats()
  const connection = streaming.connect(clusterId, clientId, { nc })
  connection.on('error', (error) => controller.abort(error))
  connection.on('connection_lost', (error) => controller.abort(error))
  let isClosed = false
  connection.on('close', () => { isClosed = true })
  try {
    await once(connection, 'connect', { signal: controller.signal })
    await consume(connection, channel, controller.signal)
  } finally {
    if (!isClosed) await new Promise((resolve) => connection.once('close', resolve).close())
    nc.close()
  }
}

async function main (channel) {
  let controller
  let isStopping = false
  const stop = () => {
    isStopping = true
    controller.abort()
  }
  for (const signal of ['SIGINT', 'SIGTERM']) process.once(signal, stop)
  while (!isStopping) {
    controller = new AbortController()
    try {
      await session(channel, controller)
    } catch (error) {
      if (isStopping) break
      console.error(`reconnecting: ${error.cause ?? error}`)
      await sleep(1000)
    }
  }
}

main(process.argv[2]).then(() => process.exit())
