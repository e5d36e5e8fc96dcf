// Publishes each argument as a message, and retries a publish that fails. Usage: node publish.js CHANNEL TEXT...
const { randomUUID } = require('node:crypto')
const { setTimeout: sleep } = require('node:timers/promises')
const { promisify } = require('node:util')
const connect = require('./connect')
const [channel, ...texts] = process.argv.slice(2)

// This may store the message twice, because a publish that timed out may have succeeded.
async function publish (connection, data) {
  const deadline = Date.now() + 60000
  while (true) {
    try {
      return await promisify(connection.publish).call(connection, channel, data)
    } catch (error) {
      if (Date.now() > deadline) throw error
      console.error(`retrying: ${error}`)
      await sleep(2000)
    }
  }
}

// The session must outlast the retries. By default, it is lost after 3 unanswered pings.
const options = { ackTimeout: 5000, stanMaxPingOut: 20 }

connect(`publish-${randomUUID()}`, async (connection, fail) => {
  for (const text of texts) {
    await publish(connection, text).catch(fail)
    console.log(`published ${text}`)
  }
  connection.close()
}, options)
