// Publishes or processes one message of the stream "orders-eu" with nats.js, and prints the message's sequence.
// Usage: node jetstream_service.js URL publish|pull|push USER PASSWORD
// A consumer has its user's name.
const { jetstream, jetstreamManager } = require('@nats-io/jetstream')
const { connect } = require('@nats-io/transport-node')
const [servers, kind, user, pass] = process.argv.slice(2)
const STREAM = 'orders-eu'

async function publish (connection) {
  const ack = await jetstream(connection).publish('orders.eu', 'new')
  console.log(ack.seq)
}

async function receive (connection) {
  // Like the frameworks, this requests the account's information first.
  const manager = await jetstreamManager(connection)
  const { consumers } = manager.jetstream()
  const consumer = await (kind === 'push' ? consumers.getPushConsumer(STREAM, user) : consumers.get(STREAM, user))
  for await (const message of await consumer.consume()) {
    await message.ackAck()
    console.log(message.seq)
    break
  }
}

async function main () {
  const connection = await connect({ servers, user, pass })
  await (kind === 'publish' ? publish(connection) : receive(connection))
  await connection.close()
}

main()
