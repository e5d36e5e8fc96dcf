// Repeats a request, with pauses that keep the server's load low, and reports each outcome to a `Feed`.

const PAUSE_MS = 2000
const IDLE_MS = 200 // how often a poller that is not needed checks whether it is needed again
const TIMEOUT_MS = 30000
const PAUSE_FACTOR = 4 // each pause is at least this many times as long as the server has worked for a poll

const wait = (milliseconds) => new Promise((resolve) => setTimeout(resolve, milliseconds))

// Returns a signal that aborts with `signal`, or after the timeout. Firefox 115 and Safari 16 lack `AbortSignal.any`.
function withTimeout(signal) {
  const aborter = new AbortController()
  const abort = () => aborter.abort()
  if (signal.aborted) abort()
  signal.addEventListener("abort", abort, { signal: aborter.signal })
  setTimeout(abort, TIMEOUT_MS)
  return aborter.signal
}

class Poller {
  // `poll()` sends its requests with `read`. It may return true to be called again after only a short pause.
  constructor(feed, poll, pauseMs = PAUSE_MS) {
    this.feed = feed
    this.poll = poll
    this.pauseMs = pauseMs
    this.aborter = new AbortController()
    this.workMs = 0 // of the current poll
    this.lastWorkMs = 0
    this.endPause = () => {}
  }

  // Abandons the current request or pause, and polls at once.
  restart() {
    this.aborter.abort()
    this.lastWorkMs = 0
    this.endPause()
  }

  // Polls forever, skipping the requests while `shouldPoll()` returns false.
  async run(shouldPoll) {
    for (;;) {
      const { signal } = this.aborter = new AbortController()
      const pauseMs = shouldPoll() ? await this.pollOnce(signal) : IDLE_MS
      if (signal.aborted) continue
      await new Promise((resolve) => {
        this.endPause = resolve
        setTimeout(resolve, pauseMs)
      })
    }
  }

  // Returns the length of the pause that follows.
  async pollOnce(signal) {
    this.workMs = 0
    try {
      const isUrgent = await this.poll()

      // A single slow poll has probably waited for a stalled server, so only two in a row lengthen the pause.
      const workMs = Math.min(this.workMs, this.lastWorkMs)
      this.lastWorkMs = this.workMs
      const pauseMs = isUrgent ? workMs : Math.max(this.pauseMs, PAUSE_FACTOR * workMs)
      this.feed.succeed(pauseMs + 2 * workMs)
      return pauseMs
    } catch (error) {
      if (!signal.aborted) this.feed.fail(describeFailure(error))
      return this.pauseMs
    }
  }

  // Returns the parsed JSON that `send` has fetched. With `mayBeMissing`, returns null for status 404.
  async read(send, url, { mayBeMissing = false } = {}) {
    const signal = withTimeout(this.aborter.signal)
    let began = performance.now()
    const response = await send(url, { signal, cache: "no-store" })
    if (response.headers.has("Stan-Fallback")) began = performance.now() // until now, the node waited for the leader
    if (mayBeMissing && response.status === 404) return null
    if (!response.ok) throw new Error(`HTTP status ${response.status}`)
    const document = await response.json()
    signal.throwIfAborted()
    this.workMs += performance.now() - began
    return document
  }
}

function describeFailure(error) {
  console.info(error)
  if (error.name === "SyntaxError") return "the response is not JSON"
  return error.message.startsWith("HTTP") ? error.message : "no usable response"
}
