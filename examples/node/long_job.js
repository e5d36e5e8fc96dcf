// Runs jobs that outlast the ack wait. Each message is a number of seconds. Usage: node long_job.js CHANNEL
const connect = require('./connect')
const [channel] = process.argv.slice(2)
const client = `worker-${process.pid}`
const ACK_WAIT_MS = 1000 // the job of a crashed worker is retried soon

// The streaming library has no public accessor for its NATS connection, but it accepts one.
const nc = connect.connectNats()

function request (action, sequence, delay) {
  const payload = Buffer.from(JSON.stringify({ action, client, channel, sequence, delay }))
  nc.requestOne(`_STAN.discover.${connect.clusterId}.pings`, payload, 2000, (reply) => {
    if (reply !== '{"ok":true}') console.error(`${action} failed: ${reply}`)
  })
}

const running = new Set()

async function handle (message) {
  const sequence = message.getSequence()
  if (running.has(sequence)) return request('in_progress', sequence) // a new leader has redelivered it
  if (!/^\d+$/.test(message.getData())) return request('term', sequence) // no retry can succeed
  running.add(sequence)
  const timer = setInterval(request, ACK_WAIT_MS / 3, 'in_progress', sequence)
  try {
    console.log(`#${sequence} started`)
    await new Promise((resolve) => setTimeout(resolve, 1000 * message.getData()))
    console.log(`#${sequence} done`)
    message.ack()
  } catch (error) {
    console.error(String(error))
    request('nak', sequence, 5) // retry in 5 seconds
  } finally {
    clearInterval(timer)
    running.delete(sequence)
  }
}

connect(client, (connection, fail) => {
  const options = connection.subscriptionOptions()
    .setDurableName('orders') // keep the queue group's position while no worker runs
    .setManualAckMode(true)
    .setAckWait(ACK_WAIT_MS)
    .setMaxInFlight(1) // the next message goes to an idle worker
  const subscription = connection.subscribe(channel, 'workers', options)
  subscription.on('message', handle)
  subscription.on('ready', () => console.log(`subscribed to ${channel}`))
  subscription.on('error', fail)
  subscription.on('timeout', fail)
}, { nc })
