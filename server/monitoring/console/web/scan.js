// Polls a paginated list endpoint continuously, one page at a time.

const PAGE_SIZE = 1000

class Scan {
  // `toItem` builds an item from an entry and its previous item, and `withoutRates` returns an item without the values
  // that describe current activity. `done` is called after each page. If the list has several pages, the visible
  // entries, which `shown()` names, would become stale. They are therefore requested individually between pages, with
  // the query parameter `parameter`.
  constructor(url, list, { toItem, withoutRates, done, parameter, shown }) {
    this.url = url
    this.list = list
    this.toItem = toItem
    this.withoutRates = withoutRates
    this.done = done
    this.parameter = parameter
    this.shown = shown
    this.known = new Map()
    this.round = 0
    this.offset = 0
    this.roundStarts = [] // when the first page was last read, in the previous round and in the current one
    this.isFromLeader = true
    this.feed = new Feed(list, () => this.forgetRates())
    this.poller = new Poller(this.feed, () => this.poll())
  }

  // Discards all items. Called when the server ID changes, which means that the server has restarted.
  clear() {
    this.known.clear()
    this.round = 0
    this.offset = 0
    this.roundStarts = []
    this.feed.reset()
    this.poller.restart()
    this.done()
  }

  // Keeps the counts, but shows no rates until they have been measured again. No rate is computed across the gap.
  forgetRates() {
    for (const [key, item] of this.known) this.known.set(key, { ...this.withoutRates(item), isExpired: true })
    this.done()
  }

  // Returns the time at which the oldest of these items was read.
  oldest(keys) {
    return Math.min(...[...keys].map((key) => this.known.get(key)?.readAt ?? Infinity))
  }

  // Returns the time at which the oldest of all items may have been read.
  oldestOfAll() {
    return (this.offset ? this.roundStarts[0] : this.roundStarts.at(-1)) ?? Infinity
  }

  // Returns true while the first round is incomplete.
  async poll() {
    const offset = this.offset
    this.offset = await this.readPage(offset)
    if (!offset) this.roundStarts = [...this.roundStarts.slice(-1), Date.now()]
    if (this.round && (offset || this.offset)) await this.refresh()
    return !this.round
  }

  // Reads one page and returns the offset of the next, or 0 after the last page.
  async readPage(offset) {
    const document = await this.request(`offset=${offset}&limit=${PAGE_SIZE}`)
    for (const entry of document[this.list] ?? []) this.keep(entry)
    const next = offset + document.count
    const isLast = !document.count || next >= document.total
    if (isLast) {
      for (const [key, { round }] of this.known) if (round !== this.round) this.known.delete(key)
      this.round += 1
    }
    this.done()
    return isLast ? 0 : next
  }

  async refresh() {
    for (const name of this.shown()) {
      if (performance.now() - this.known.get(name)?.at < PAUSE_MS / 2) continue // too soon to compute a rate
      const entry = await this.request(`${this.parameter}=${encodeURIComponent(name)}`, { mayBeMissing: true })
      if (entry) this.keep(entry)
      else this.known.delete(name)
      this.feed.succeed(PAUSE_MS) // over a slow link, these requests together take longer than a poll may
    }
    this.done()
  }

  keep(entry) {
    const key = entry.name ?? entry.id
    const at = performance.now()
    const before = this.known.get(key)
    const item = this.toItem(entry, before?.isExpired ? undefined : before, at)
    this.known.set(key, { ...item, key, at, readAt: Date.now(), round: this.round })
  }

  async request(query, options) {
    const document = await this.poller.read(fetchFromLeader, this.url + query, options)

    // A follower's counts lag behind the leader's, so a difference between the two is not a rate.
    const isFromLeader = !FALLBACKS.get(this.url.split("?")[0])
    if (isFromLeader !== this.isFromLeader) this.forgetRates()
    this.isFromLeader = isFromLeader
    this.feed.check()
    return document
  }
}
