// Lists a channel's stored messages, or a search's matches. Payloads are untrusted, and are only ever inserted as text.

const LOADING_RETRY_MS = 100
const LOADING_RETRIES = 100

async function readConsole(path, query, headers = {}) {
  const url = `console/${path}?${new URLSearchParams(query)}`
  try {
    const response = await fetchFromNode(url, { headers, signal: AbortSignal.timeout(TIMEOUT_MS) })
    return response.ok ? await response.json() : { error: `The node answered with status ${response.status}.` }
  } catch {
    return { error: "The node does not respond." }
  }
}

class MessageBrowser {
  constructor() {
    this.request = 0 // a response is discarded if this has changed since its request
    this.clear()
    const go = () => this.goTo(byId("start").value.trim())
    byId("go").onclick = go
    byId("start").onkeydown = (event) => void (event.key === "Enter" && go())
    byId("find").onclick = () => this.submit(byId("contains").value ? { contains: byId("contains").value } : {})
    byId("contains").onkeydown = (event) => void (event.key === "Enter" && byId("find").click())
    byId("find-more").onclick = () => this.newerMatches()
    byId("cancel").onclick = () => {
      this.request++
      this.isBusy = false
      this.showNote()
    }
    byId("format").onchange = NARROW.onchange = () => this.draw()
    byId("older").onclick = () => (this.search ? this.olderMatches() : this.older())
    byId("newer").onclick = () => (this.search ? this.newerMatches() : this.newer())
  }

  clear(channel = "", count = 1) {
    this.request++
    this.channel = channel
    this.count = count
    this.stored = null // the channel's `first` and `last` sequence at the latest poll
    this.channelId = null // at the latest poll that has found the channel
    this.skips = new Map()
    this.search = null
    this.offset = 0 // the index of the search's first match on the page
    this.page = []
    this.notes = []
    this.remarked = ""
    this.remarkedAt = null
    this.isBusy = false
    this.hasFailed = false
    this.isOpen = false // whether `load` has been called for this channel
    this.place = {}
    byId("start").value = byId("contains").value = ""
    this.showNote()
    this.draw()
  }

  // Discards the messages and the search, because their sequences may now belong to other messages.
  // The next poll of the view loads the list again.
  forget() {
    if (this.search) this.setPlace({})
    this.clear(this.channel, this.count)
  }

  // Shows a place. `seq` or `time_ms` is where the list starts, and without either it follows the newest messages.
  // With `contains`, it lists the matches of that text, from `seq` or from the oldest message.
  async load(place) {
    this.isOpen = true
    this.setPlace(place)
    byId("contains").value = place.contains ?? ""
    this.search = place.contains ? new Search(place.contains, place.seq) : null
    this.notes = []
    this.remarked = ""
    this.showNote()
    if (!this.search) return this.reload()

    byId("finder").hidden = false
    this.offset = 0
    return this.searchPage(0)
  }

  // Shows a place that the user has entered. Back returns to the previous one, unless the user has only repeated it.
  submit(place) {
    const isRepeated = place.contains ? place.contains === this.place.contains : linkTo(place) === linkTo(this.place)
    if (!isRepeated) addMessageHistoryEntry(this.channel)
    return this.load(place)
  }

  // Every change of the place passes through here. Loading the new place would show the same list.
  setPlace(place) {
    this.place = place
    writeMessagePlace(this.channel, place)
  }

  goTo(text) {
    const time = parseTime(text)
    if (!text || text === "now") return this.submit({})
    if (/^(\d+|\d{1,3}(,\d{3})+)$/.test(text)) return this.submit({ seq: text.replaceAll(",", "") })
    if (!Number.isNaN(time)) return this.submit({ time_ms: Math.max(time, 0) })
    return this.remark(`"${text}" is not a valid time. Enter a sequence, or ${TIME_FORMS}.`)
  }

  // Receives each poll of the channel's details, and updates a list that they show to be out of date.
  setStored({ id, first_seq: first, last_seq: last, msgs }) {
    const isRecreated = id && this.channelId && id !== this.channelId
    if (isRecreated) this.forget()
    this.channelId = id ?? this.channelId
    if (last === undefined) {
      this.hasFailed = true // the channel may have been deleted, and may be recreated with other messages
    } else {
      this.stored = { first: msgs ? first : last + 1, last }
    }
    if (!this.isOpen || this.isBusy) return
    if (!this.search && this.isOutdated()) this.reload()
    else this.showNote()
  }

  isOutdated() {
    if (this.hasFailed) return true
    const { first, last } = this.stored
    if (!this.page.length) return first <= last
    if (this.page[0].seq < first || this.page.at(-1).seq > last) return true

    const isReading = byId("page").matches(":focus-within") || getSelection().containsNode(byId("page"), true)
    const followsNewest = !("seq" in this.place || "time_ms" in this.place)
    return this.page.at(-1).seq < last && (this.page.length < this.count || (followsNewest && !isReading))
  }

  // Returns the `page` from `start` on, with an `error` if it is incomplete. Returns null if it is no longer wanted.
  async read(start) {
    const request = ++this.request
    this.isBusy = true
    const page = []
    let reply = { is_loading: true } // the store reads old messages in the background
    for (let tries = 0; reply.is_loading && tries < LOADING_RETRIES; tries++) {
      if (tries) await wait(LOADING_RETRY_MS)
      const from = page.length ? { seq: page.at(-1).seq + 1 } : start
      reply = await readConsole("messages", { channel: this.channel, count: this.count - page.length, ...from })
      if (request !== this.request) return null
      page.push(...(reply.messages ?? []))
    }
    this.isBusy = false
    return { page, error: reply.is_loading ? "The store does not respond." : reply.error }
  }

  async reload() {
    const result = await this.read(this.place)
    if (result) this.showPage(result)
  }

  async older() {
    if (!this.page.length) return this.load({})
    const shownFirst = this.page[0].seq

    // The step grows until it crosses a gap of lost messages.
    for (let step = this.count; ; step *= 2) {
      const seq = Math.max(shownFirst - step, 1)
      const result = await this.read({ seq })
      if (!result) return
      if (result.page[0]?.seq < shownFirst) return this.turnTo(result)
      if (result.error) return this.remark(result.error)
      if (seq <= (this.stored?.first ?? 1)) return this.remark("There are no older messages.")
    }
  }

  async newer() {
    if (!this.page.length) return this.load({})
    const result = await this.read({ seq: this.page.at(-1).seq + 1 })
    if (result?.page.length) this.turnTo(result)
    else if (result) this.remark(result.error ?? "There are no newer messages.", !result.error)
  }

  turnTo(result) {
    this.setPlace({ seq: result.page[0].seq })
    this.showPage(result)
  }

  showPage({ page, error }) {
    const { seq } = this.place
    if (page.length) byId("finder").hidden = page[0].data === null
    this.hasFailed = Boolean(error)
    this.notes = [
      error ?? (!page.length && "No messages from here on."),
      !page.length && seq?.length >= 8 && `${seq} was read as a sequence. You can also enter ${TIME_FORMS}.`,
      seq > 0 && page[0]?.seq > seq && `Message ${seq} is not stored.`,
      page[0]?.data === null && "Payloads are hidden, because this port has no login. The server's setting " +
        "console_payloads shows them.",
    ]
    this.setPage(page)
    this.showNote()
  }

  olderMatches() {
    if (this.isBusy) byId("cancel").click()
    if (this.offset) return this.turnToMatches(this.offset - PAGE_MESSAGES)
    if (this.search.from) return this.load({ contains: this.search.text })
    return this.remark("There are no older matches.")
  }

  async newerMatches() {
    const { search, offset } = this
    const shown = this.page.length
    const hasEnded = await this.searchPage(shown < PAGE_MESSAGES ? offset : offset + PAGE_MESSAGES)
    const isUnchanged = this.offset === offset && this.page.length === shown
    if (hasEnded && isUnchanged && search.isFinished && !search.error) this.remark("There are no newer matches.", true)
  }

  // Searches until the page that starts with match `offset` is full. The previous page stays until that has a match.
  // Returns false if the search was cancelled or replaced.
  async searchPage(offset) {
    const request = ++this.request
    const { search } = this
    const missing = () => offset + PAGE_MESSAGES - search.matches.length
    search.error = ""
    this.remarked = ""
    this.isBusy = missing() > 0
    this.turnToMatches(offset)
    while (this.isBusy) {
      const reply = await search.step(this.channel, missing())
      if (request !== this.request) return false
      search.error = reply.error
      if (!reply.error) search.add(reply)
      this.isBusy = !reply.error && !search.isFinished && missing() > 0
      this.turnToMatches(offset)
    }
    return true
  }

  turnToMatches(offset) {
    // The place names the first match on the page, so that a reload does not search the messages before it again.
    const { text, matches } = this.search
    if (offset < matches.length) this.setPlace({ contains: text, seq: matches[offset].seq })
    this.showMatches(offset < matches.length ? offset : this.offset)
  }

  showMatches(offset) {
    this.offset = offset
    this.setPage(this.search.matches.slice(offset, offset + PAGE_MESSAGES))
    this.showNote()
  }

  // Answers a request that leaves the list as it is. `isAboutEnd` withdraws the answer when another message arrives.
  remark(text, isAboutEnd = false) {
    this.remarked = text
    this.remarkedAt = isAboutEnd ? this.stored?.last : null
    this.showNote()
  }

  showNote() {
    const { search, stored, page } = this
    const isRunning = Boolean(search) && this.isBusy
    const hasArrivals = search?.isFinished && stored?.last > search.end
    const omitsOlder = search?.from && stored?.first < search.first // after a reload, Back or Forward
    const removed = search ? page.filter(({ seq }) => seq < stored?.first).length : 0
    byId("cancel").hidden = byId("searched").hidden = !isRunning
    byId("find-more").hidden = !search || isRunning || (search.isFinished && !hasArrivals)
    if (search) byId("searched").value = (search.next - search.first) / Math.max(search.end + 1 - search.first, 1)
    if (this.remarkedAt != null && this.remarkedAt !== stored?.last) this.remarked = ""

    const notes = [
      this.remarked,
      ...this.notes,
      search?.describe(this.offset, isRunning),
      omitsOlder && `This result leaves out the messages before ${search.first}: press Find to search them too.`,
      hasArrivals && `Messages after ${search.end} have arrived since, and have not been searched.`,
      removed && `The channel no longer has ${integer(removed)} of the matches on this page.`,
    ]
    const note = byId("messages-note")
    const text = escapeMisleading(notes.filter(Boolean).join(" "))
    note.ariaBusy = isRunning // a screen reader should not announce every step
    if (note.textContent !== text) note.textContent = text
  }

  // Redraws only if the messages have changed, so that the user's selection survives.
  setPage(page) {
    const identify = (messages) => messages.map(({ seq, time_ms: time }) => `${seq}@${time}`).join()
    if (identify(page) === identify(this.page)) return
    this.page = page
    this.remarked = ""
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
    const head = createElement("p", "", createElement("b", "", createMessageLink(this.channel, seq)))
    head.append(` · ${utcDateTime(time)} · ${bytes(size)}`)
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
      article.appendChild(createElement("pre")).textContent = text
      if (payload.length < size) add(`These are the first ${bytes(payload.length)}. To read all: `, createCommand(get))
    }
    if (this.skips.has(seq)) add("It is pending. To skip it for this consumer: ", createCommand(this.skips.get(seq)))
    return article
  }
}
