// The progress of a search in payloads. The node keeps nothing between two steps, so a search stops when no step is
// requested.

const RANGES_MAX = 5
const SEARCH_MAX_BYTES = 1024 // the server's limit
const QUOTED_MAX = 80

class Search {
  // The search begins at the sequence `from`, or at the oldest message.
  constructor(text, from = 0) {
    // The server ignores indentation. Searching for only the beginning of a long text cannot miss a message.
    const buffer = new Uint8Array(SEARCH_MAX_BYTES)
    const compact = text.replace(/ {3,}/g, "  ")
    const { read, written } = new TextEncoder().encodeInto(compact, buffer)
    this.hex = [...buffer.subarray(0, written)].map((byte) => byte.toString(16).padStart(2, "0")).join("")
    this.isCut = read < compact.length
    Object.assign(this, { text, from, first: 0, next: 0, end: 0, matches: [], removed: 0, unreadable: [], error: "" })
  }

  get isFinished() {
    return this.next > this.end
  }

  // After a finished search, a further step covers the messages that have arrived since.
  step(channel, count) {
    const range = { seq: this.first ? this.next : this.from }
    if (this.first && !this.isFinished) range.to = this.end
    return readConsole("search", { channel, count, ...range }, { "Stan-Search": this.hex })
  }

  add({ first, next, end, messages, unreadable }) {
    if (this.first) this.removed += first - this.next
    for (const range of unreadable) {
      if (this.unreadable.at(-1)?.[1] === range[0] - 1) this.unreadable.at(-1)[1] = range[1]
      else this.unreadable.push(range)
    }
    this.matches.push(...messages)
    Object.assign(this, { first: this.first || first, next, end })
  }

  // `offset` is the index of the first match on the page.
  describe(offset, isRunning) {
    if (!this.first) return this.error || (isRunning ? "Searching…" : "The search was cancelled.")
    const total = plural(this.end + 1 - this.first, "message")
    const ranges = this.unreadable.slice(0, RANGES_MAX).map((range) => range.join(" to ")).join(", ")
    const letters = [...this.text]
    const quoted = letters.length > QUOTED_MAX ? `${letters.slice(0, QUOTED_MAX).join("")}…` : this.text
    return [
      this.error,
      this.isFinished ? `Searched ${total}` : `Searched ${integer(this.next - this.first)} of ${total}`,
      this.first <= this.end && `(${this.first} to ${this.end})`,
      `for "${quoted}", and found ${this.matches.length ? integer(this.matches.length) : "none"}.`,
      !this.matches.length && !isRunning && "The search is case-sensitive.",
      this.isCut && `Only the first ${integer(SEARCH_MAX_BYTES)} bytes of the text were compared.`,
      offset && `This page starts with match ${integer(offset + 1)}.`,
      !this.isFinished && !isRunning && `Stopped before message ${this.next}.`,
      this.removed && `Skipped ${plural(this.removed, "message")} that the channel no longer has.`,
      ranges && `Skipped the unreadable messages ${ranges}${this.unreadable.length > RANGES_MAX ? " and others" : ""}.`,
    ].filter(Boolean).join(" ")
  }
}
