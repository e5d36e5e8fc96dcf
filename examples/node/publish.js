// Publishes each argument as a message. Usage: node publish.js CHANNEL TEXT...
const connect = require('./connect')
const [channel, ...texts] = process.argv.slice(2)

connect(`publish-${process.pid}`, (connection, fail) => {
  const next = () => {
    if (texts.length === 0) return connection.close()
    const text = texts.shift()
    connection.publish(channel, text, (error) => {
      if (error) return fail(error) // after a timeout, the message may still have been stored
      console.log(`published ${text}`)
      next()
    })
  }
  next()
})
