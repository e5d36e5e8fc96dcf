// The JetStream version of node/durable.js. Usage: node durable.js STREAM
// Processes every message of a stream and resumes after a restart. The consumer name replaces the client ID and durable
// name. `stan-admin jetstream move-durable` creates a consumer at the durable's position.
const { jetstream } = require('@nats-io/jetstream')
const { connect } = require('@nats-io/transport-node')
const [stream] = process.argv.slice(2)
const servers = (process.env.NATS_URL || 'nats://127.0.0.1:4222').split(',') // list all servers of a cluster

async function main () {
  const connection = await connect({ servers, maxReconnectAttempts: -1, pingInterval: 3000 })
  const consumer = await jetstream(connection).consumers.get(stream, 'invoices')
  console.log(`subscribed to ${stream}`)
  for await (const message of await consumer.consume()) {
    console.log(`#${message.seq} ${message.string()}`) // may run twice for a message
    message.ack() // ack last, so a crash causes redelivery
  }
}

main().catch((error) => {
  console.error(String(error))
  process.exit(1)
})
