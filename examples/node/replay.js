// Prints stored messages, then new ones. Usage: node replay.js CHANNEL sequence NUMBER, or … seconds AGO
const connect = require('./connect')
const [channel, kind, number] = process.argv.slice(2)

connect(`replay-${process.pid}`, (connection, fail) => {
  const options = connection.subscriptionOptions()
  if (kind === 'sequence') options.setStartAtSequence(Number(number))
  else options.setStartAtTimeDelta(Number(number) * 1000)
  const subscription = connection.subscribe(channel, options)
  subscription.on('message', (message) => console.log(`#${message.getSequence()} ${message.getData()}`))
  subscription.on('ready', () => console.log(`subscribed to ${channel}`))
  subscription.on('error', fail)
  subscription.on('timeout', fail)
})
