// Polls a paginated list endpoint continuously, one page at a time, with pauses that keep the server's load low.

const PAGE_SIZE = 1000
const PAUSE_MS = 2000
const TIMEOUT_MS = 30000
const PAUSE_FACTOR = 4 // each pause is at least this many times as long as the preceding requests took

const wait = (milliseconds) => new Promise((resolve) => setTimeout(resolve, milliseconds))

class Scan {
  // `toItem` builds an item from an entry and its previous item. `done` is called after each page. If the list has
  // several pages, the visible entries, which `shown()` names, would become stale. They are therefore requested
  // individually between pages, with the query parameter `parameter`.
  constructor(url, list, { toItem, done, parameter, shown }) {
    this.url = url
    this.list = list
    this.toItem = toItem
    this.done = done
    this.parameter = parameter
    this.shown = shown
    this.known = new Map()
    this.round = 0
  }

  // Discards all items. Called when the server ID changes, which means that the server has restarted.
  clear() {
    this.known.clear()
    this.round = 0
    this.done()
  }

  // Polls forever, skipping the requests while `shouldPoll()` returns false.
  async run(shouldPoll) {
    let offset = 0
    for (;;) {
      let pause = PAUSE_MS
      if (shouldPoll()) {
        const began = performance.now()
        try {
          const next = await this.readPage(offset)
          if (this.round && (offset || next)) await this.refresh()
          offset = next
          const spent = performance.now() - began
          pause = this.round ? Math.max(PAUSE_MS, PAUSE_FACTOR * spent) : spent
        } catch (error) {
          console.info(`${this.url}: ${error.message}`)
        }
      }
      await wait(pause)
    }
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
      const entry = await this.request(`${this.parameter}=${encodeURIComponent(name)}`)
      if (entry) this.keep(entry)
      else this.known.delete(name)
    }
    this.done()
  }

  keep(entry) {
    const key = entry.name ?? entry.id
    const at = performance.now()
    this.known.set(key, { ...this.toItem(entry, this.known.get(key), at), key, at, round: this.round })
  }

  // Returns the parsed JSON response, or null if the requested entry has been deleted.
  async request(query) {
    const response = await fetchFromLeader(this.url + query)
    if (response.status === 404) return null
    if (!response.ok) throw new Error(await response.text())
    return response.json()
  }
}
