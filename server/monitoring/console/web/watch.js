// Polls the data of the open channel's or consumer's view, and follows a consumer through its changes.

class ViewWatch {
  // `onReply` receives each document of `console/details`. `onExpiry` receives the last one again, without its rates.
  constructor({ onReply, onExpiry }) {
    this.onReply = onReply
    this.onExpiry = onExpiry
    this.query = {}
    this.reply = {}
    this.feed = new Feed("this view", () => this.forgetRates())
    this.poller = new Poller(this.feed, () => this.poll())
  }

  // `query` has the `channel`, and a consumer's ID or names. Without a channel, nothing is polled.
  open(query) {
    this.query = { ...query }
    this.reply = {}
    this.feed.reset()
    this.poller.restart()
  }

  // The next poll finds the consumer by its names, if those are known.
  forgetId() {
    if ("name" in this.query) delete this.query.consumer
  }

  async poll() {
    const reply = await this.poller.read(fetchFromLeader, `console/details?${new URLSearchParams(this.query)}`)
    this.feed.check()

    // The ID is the cheaper key, but a consumer that is recreated keeps only its names.
    const { consumer } = reply
    if (consumer) Object.assign(this.query, consumer.names, { consumer: consumer.id })
    else this.forgetId()
    this.reply = reply
    this.onReply(reply)
  }

  forgetRates() {
    const { activity } = this.reply
    if (!activity) return
    const rates = { acks_per_s: null, repeats_per_s: null, drain_s: null, is_falling_behind: false }
    this.onExpiry({ ...this.reply, activity: { ...activity, ...rates } })
  }
}

// Keeps the message in a consumer's view at the one for which the consumer waits, unless the user has gone to another.
class OldestMessage {
  constructor(browser) {
    this.browser = browser
    this.clear()
  }

  clear() {
    this.seq = null // the consumer's oldest message at the previous poll
  }

  follow({ oldest }) {
    const { isOpen, place: position } = this.browser
    const isAtPrevious = !position.contains && Number(position.seq) === this.seq
    if (!isOpen || (isAtPrevious && oldest !== this.seq)) this.browser.load({ seq: oldest })
    this.seq = oldest
  }
}
