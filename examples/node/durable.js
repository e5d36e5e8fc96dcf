// Processes every message of a channel and resumes after a restart. Usage: node durable.js CHANNEL
// The client ID and durable name identify the durable, so keep both unchanged. Call unsubscribe() to delete it.
const connect = require('./connect')
const [channel] = process.argv.slice(2)

connect('billing', (connection, fail) => {
  const options = connection.subscriptionOptions()
    .setDurableName('invoices')
    .setDeliverAllAvailable() // applies only to a new durable
    .setManualAckMode(true)
    .setAckWait(30000) // redelivery timeout, in milliseconds
    .setMaxInFlight(10)
  const subscription = connection.subscribe(channel, options)
  subscription.on('message', (message) => {
    console.log(`#${message.getSequence()} ${message.getData()}`) // may run twice for a message
    message.ack() // ack last, so a crash causes redelivery
  })
  subscription.on('ready', () => console.log(`subscribed to ${channel}`))
  subscription.on('error', fail)
  subscription.on('timeout', fail)
})
