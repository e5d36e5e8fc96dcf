// Browses and searches a channel's stored messages. Payloads are untrusted input, and are only ever inserted as text.

const LOADING_RETRY_MS = 100
const LOADING_RETRIES = 100
const NARROW = matchMedia("(max-width: 44rem)")
const INDENT_MAX = 20
const RANGES_MAX = 5
const UNIT_MS = { d: 86_400_000, h: 3_600_000, m: 60_000, s: 1000 }
const TIME_FORMS = "a time such as 2026-01-31 08:30 (local, or UTC with Z), now, or how long ago, such as 90m"

// Returns the Unix time in milliseconds, or NaN.
function parseTime(text) {
  if (/^\d{4}-\d\d-\d\d/.test(text)) return Date.parse(text.length === 10 ? `${text}T00:00` : text)
  if (!/^-?(\d+(\.\d+)?[dhms])+$/.test(text)) return NaN
  const parts = [...text.matchAll(/([\d.]+)(\w)/g)]
  return Math.round(parts.reduce((time, [, number, unit]) => time - number * UNIT_MS[unit], Date.now()))
}

async function readConsole(path, query, headers = {}) {
  const url = `console/${path}?${new URLSearchParams(query)}`
  try {
    const response = await fetchFromNode(url, { headers, signal: AbortSignal.timeout(TIMEOUT_MS) })
    return response.ok ? await response.json() : { error: `The node answered with status ${response.status}.` }
  } catch {
    return { error: "The node does not respond." }
  }
}

function asHex(data) {
  const hex = (number, digits) => number.toString(16).padStart(digits, "0")
  const width = NARROW.matches ? 8 : 16
  const lines = []
  for (let at = 0; at < data.length; at += width) {
    const row = [...data.subarray(at, at + width)]
    const letters = row.map((byte) => (byte >= 32 && byte < 127 ? String.fromCharCode(byte) : ".")).join("")
    lines.push(`${hex(at, 4)}  ${row.map((byte) => hex(byte, 2)).join(" ").padEnd(3 * width)} ${letters}`)
  }
  return lines.join("\n")
}

// Indents the original tokens, because JSON.stringify would round large numbers and drop duplicate keys.
function asJson(text) {
  JSON.parse(text)
  let depth = 0
  const newline = () => `\n${"  ".repeat(Math.min(depth, INDENT_MAX))}`
  return text.replace(/"(?:[^"\\]|\\.)*"|\{\}|\[\]|[{}[\],:]|\s+/gs, (token) => {
    const opens = token === "{" || token === "["
    const closes = token === "}" || token === "]"
    depth += opens - closes
    if (opens || token === ",") return token + newline()
    return closes ? newline() + token : token === ":" ? ": " : token.trim()
  })
}

// Returns the payload in `format`, and the format used: invalid JSON falls back to text, and invalid UTF-8 to hex.
function formatPayload(data, format, isCut) {
  if (format === "hex") return [asHex(data), format]
  let text = null
  try {
    text = new TextDecoder("utf-8", { fatal: format !== "text", ignoreBOM: true }).decode(data, { stream: isCut })
    return [format === "text" ? text : asJson(text), format]
  } catch {
    return text === null ? [asHex(data), "hex"] : [text, "text"]
  }
}

// The progress of a search. The node keeps nothing between two steps, so a search stops when no step is requested.
class Search {
  constructor(text) {
    const hex = [...new TextEncoder().encode(text)].map((byte) => byte.toString(16).padStart(2, "0")).join("")
    Object.assign(this, { text, hex, first: 0, next: 0, end: 0, found: 0, removed: 0, unreadable: [], error: "" })
  }

  get isFinished() {
    return this.next > this.end
  }

  step(channel, count) {
    const range = this.first ? { seq: this.next, to: this.end } : {}
    return readConsole("search", { channel, count, ...range }, { "Stan-Search": this.hex })
  }

  add({ first, next, end, messages, unreadable }) {
    if (this.first) this.removed += first - this.next
    for (const range of unreadable) {
      if (this.unreadable.at(-1)?.[1] === range[0] - 1) this.unreadable.at(-1)[1] = range[1]
      else this.unreadable.push(range)
    }
    Object.assign(this, { first: this.first || first, next, end, found: this.found + messages.length })
  }

  describe(shown, isRunning) {
    if (!this.first) return this.error || (isRunning ? "Searching…" : "The search was cancelled.")
    const total = plural(this.end + 1 - this.first, "message")
    const ranges = this.unreadable.slice(0, RANGES_MAX).map((range) => range.join(" to ")).join(", ")
    return [
      this.error,
      this.isFinished ? `Searched ${total}` : `Searched ${integer(this.next - this.first)} of ${total}`,
      `for "${this.text}", and found ${this.found ? integer(this.found) : "none"}.`,
      shown < this.found && `This page starts with match ${integer(this.found - shown + 1)}.`,
      !this.isFinished && !isRunning && `Stopped before message ${this.next}.`,
      this.removed && `Skipped ${plural(this.removed, "message")} that the channel no longer has.`,
      ranges && `Skipped the unreadable messages ${ranges}${this.unreadable.length > RANGES_MAX ? " and others" : ""}.`,
    ].filter(Boolean).join(" ")
  }
}

class MessageBrowser {
  constructor() {
    this.request = 0
    this.clear()
    const go = () => this.goTo(byId("start").value.trim())
    byId("go").onclick = go
    byId("start").onkeydown = (event) => void (event.key === "Enter" && go())
    byId("find").onclick = () => this.find(byId("contains").value)
    byId("contains").onkeydown = (event) => void (event.key === "Enter" && byId("find").click())
    byId("find-more").onclick = () => this.continueSearch()
    byId("cancel").onclick = () => {
      this.request++
      this.showSearch(this.search)
    }
    byId("format").onchange = NARROW.onchange = () => this.draw()
    byId("older").onclick = () => this.load(this.page.length ? { seq: Math.max(this.page[0].seq - this.count, 1) } : {})
    byId("newer").onclick = () => this.load(this.page.length ? { seq: this.page.at(-1).seq + 1 } : {})
  }

  clear(channel = "", count = 1) {
    Object.assign(this, { channel, count, page: [], skips: new Map(), request: this.request + 1 })
    byId("start").value = byId("contains").value = ""
    this.showSearch(null)
    setText(byId("messages-note"), "")
    this.draw()
  }

  goTo(text) {
    const time = parseTime(text)
    if (!text || text === "now") this.load({})
    else if (/^[\d,]+$/.test(text)) this.load({ seq: text.replaceAll(",", "") })
    else if (time >= 0) this.load({ time_ms: time })
    else setText(byId("messages-note"), `Enter a sequence, or ${TIME_FORMS}.`)
  }

  find(text) {
    if (!text) return this.load({})
    Object.assign(this, { search: new Search(text), page: [] })
    this.draw()
    return this.continueSearch()
  }

  // Searches until a page is full. A full page stays visible until the next match replaces it.
  async continueSearch() {
    const request = ++this.request
    const { search } = this
    const page = this.page.length < PAGE_MESSAGES ? this.page : []
    search.error = ""
    while (!search.isFinished && page.length < PAGE_MESSAGES) {
      this.showSearch(search, true)
      const reply = await search.step(this.channel, PAGE_MESSAGES - page.length)
      if (request !== this.request) return
      search.error = reply.error
      if (reply.error) break
      search.add(reply)
      if (reply.messages.length) {
        page.push(...reply.messages)
        this.page = page
        this.draw()
      }
    }
    this.showSearch(search)
  }

  showSearch(search, isRunning = false) {
    byId("cancel").hidden = byId("searched").hidden = !isRunning
    byId("find-more").hidden = !search || isRunning || search.isFinished
    byId("messages-note").ariaBusy = isRunning // a screen reader should not announce every step
    if (!search) return
    byId("searched").value = (search.next - search.first) / Math.max(search.end + 1 - search.first, 1)
    setText(byId("messages-note"), search.describe(this.page.length, isRunning))
  }

  async load(start) {
    const request = ++this.request
    this.showSearch(null)
    const page = []
    let reply = { is_loading: true } // the store reads old messages in the background
    for (let tries = 0; reply.is_loading && tries < LOADING_RETRIES; tries++) {
      if (tries) await wait(LOADING_RETRY_MS)
      const from = page.length ? { seq: page.at(-1).seq + 1 } : start
      reply = await readConsole("messages", { channel: this.channel, count: this.count - page.length, ...from })
      if (request !== this.request) return
      page.push(...(reply.messages ?? []))
    }
    if (page.length) byId("finder").hidden = page[0].data === null
    const notes = [
      reply.error ?? (reply.is_loading ? "The store does not respond." : !page.length && "No messages from here on."),
      !page.length && start.seq?.length >= 8 && `${start.seq} was read as a sequence. You can also enter ${TIME_FORMS}.`,
      page[0]?.seq > start.seq && `Message ${start.seq} is not stored.`,
      page[0]?.data === null && "Payloads are hidden, because this port has no login. The server's setting " +
        "console_payloads shows them.",
    ]
    setText(byId("messages-note"), notes.filter(Boolean).join(" "))
    this.page = page
    this.draw()
  }

  // Redraws only if a visible command has changed, so that the user's selection survives.
  setPending(pending) {
    const before = this.skips
    this.skips = new Map(pending.map((one) => [one.key, one.skip]))
    if (this.page.some(({ seq }) => before.get(seq) !== this.skips.get(seq))) this.draw()
  }

  draw() {
    byId("page").replaceChildren(...this.page.map((message) => this.article(message)))
  }

  article({ seq, time_ms: time, size, data, get, letter }) {
    const head = createElement("p", "", createElement("b", "", `Message ${seq}`))
    head.append(` · ${new Date(time).toISOString()} · ${bytes(size)}`)
    const article = createElement("article", "", head)
    const add = (...parts) => article.append(createElement("p", "", ...parts))
    if (letter) {
      add(`Dead letter: message ${letter.seq} of ${letter.channel}, given up by ${letter.consumer || "a subscription"}`,
        ` after ${plural(letter.deliveries, "attempt")}`)
    }
    if (data === null) add("To read it: ", createCommand(get))
    else if (size) {
      const payload = Uint8Array.from(atob(data), (one) => one.charCodeAt(0))
      const [text, format] = formatPayload(payload, byId("format").value, payload.length < size)
      head.append(` · ${format}`)
      article.appendChild(createElement("pre")).textContent = text.split("\n").map(printable).join("\n")
      if (payload.length < size) add(`These are the first ${bytes(payload.length)}. To read all: `, createCommand(get))
    }
    if (this.skips.has(seq)) add("It is pending. To skip it for this consumer: ", createCommand(this.skips.get(seq)))
    return article
  }
}
