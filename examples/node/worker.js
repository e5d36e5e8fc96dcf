// A queue member. Run several to share a channel's messages. Usage: node worker.js CHANNEL
const connect = require('./connect')
const [channel] = process.argv.slice(2)

connect(`worker-${process.pid}`, (connection, fail) => {
  const options = connection.subscriptionOptions()
    .setDurableName('orders') // keep the queue group's position while no worker runs
    .setManualAckMode(true)
    .setMaxInFlight(1) // the next message goes to an idle worker
  const subscription = connection.subscribe(channel, 'workers', options)
  subscription.on('message', (message) => {
    console.log(`#${message.getSequence()} ${message.getData()}`) // may run twice for a message
    message.ack()
  })
  subscription.on('ready', () => console.log(`subscribed to ${channel}`))
  subscription.on('error', fail)
  subscription.on('timeout', fail)
})
