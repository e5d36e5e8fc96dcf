// Prints new messages until Ctrl-C. Usage: node subscribe.js CHANNEL
const connect = require('./connect')
const [channel] = process.argv.slice(2)

connect(`subscribe-${process.pid}`, (connection, fail) => {
  const subscription = connection.subscribe(channel)
  subscription.on('message', (message) => console.log(`#${message.getSequence()} ${message.getData()}`))
  subscription.on('ready', () => console.log(`subscribed to ${channel}`))
  subscription.on('error', fail)
  subscription.on('timeout', fail)
})
