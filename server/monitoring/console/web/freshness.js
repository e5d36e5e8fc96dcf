// Tracks when each kind of data was read, shows that time beside the data, and marks the data when it is old.

const GRACE_MS = 3000 // how long an update may be overdue before the previous data counts as old
const ROW_AGE_MAX_MS = 10000 // in a list that takes several polls, a row is old if it predates the last by more
const DAY_MS = 24 * 3600 * 1000

// Formats a Unix time in milliseconds. The date is left out within the last 24 hours.
function utcTime(milliseconds) {
  const [date, time] = new Date(milliseconds).toISOString().split(/[T.]/)
  return Date.now() - milliseconds < DAY_MS ? `${time} UTC` : `${date} ${time} UTC`
}

// One source of data, such as the events or a polled endpoint. Its data is old after an error, or if an update is
// overdue. The latter needs no callback, so it also covers a request that hangs and a loop that has stopped.
class Feed {
  // `name` appears in the header while the data is old. `onExpiry` is called whenever the data becomes old.
  constructor(name, onExpiry = () => {}) {
    this.name = name
    this.onExpiry = onExpiry
    this.reset()
  }

  reset() {
    this.readAt = null // by the browser's clock, or null until there is data
    this.dueAt = Date.now() + GRACE_MS
    this.error = ""
    this.isOld = false
  }

  // Records data that was read at `readAt`, and whose next update is expected `intervalMs` later.
  succeed(intervalMs, readAt = Date.now()) {
    this.check() // timers do not run while the computer sleeps
    this.readAt = readAt
    this.dueAt = readAt + intervalMs + GRACE_MS
    this.error = ""
    this.isOld &&= Date.now() > this.dueAt
  }

  fail(error) {
    this.error = error
    this.isOld = true
    this.onExpiry()
  }

  check() {
    if (this.isOld || Date.now() <= this.dueAt) return
    this.isOld = true
    this.onExpiry()
  }
}

// The label that gives the time of the data in `section`. It greys the section out while one of `feeds` is old.
class Stamp {
  // `oldestRow()` returns the time at which the oldest displayed value was read, if that can be before the last poll.
  // With `isQuiet`, the label appears only while the data is old.
  constructor(section, feeds, { oldestRow = () => Infinity, isQuiet = false } = {}) {
    this.section = section
    this.feeds = feeds
    this.oldestRow = oldestRow
    this.isQuiet = isQuiet
    this.label = createElement("small", "stamp")
    const title = section.querySelector(":is(.list-head, figcaption) > h2")
    if (title) title.after(this.label)
    else if (section.matches("section")) section.prepend(this.label)
    else section.append(this.label)
  }

  draw() {
    const times = this.feeds.map((feed) => feed.readAt).filter((time) => time !== null)
    const readAt = Math.min(...times, this.oldestRow())
    const lastPollAt = Math.max(...times)
    const isOld = this.feeds.some((feed) => feed.isOld) || (times.length > 0 && lastPollAt - readAt > ROW_AGE_MAX_MS)
    this.section.classList.toggle("is-old", isOld)
    setText(this.label, this.text(readAt, isOld))
  }

  text(readAt, isOld) {
    const error = this.feeds.find((feed) => feed.error)?.error
    const reason = error && !this.isQuiet ? ` (${error})` : ""
    if (readAt === Infinity) return isOld ? `No data${reason}` : ""
    if (isOld) return `Old: as of ${utcTime(readAt)}${reason}`
    return this.isQuiet ? "" : `As of ${utcTime(readAt)}`
  }
}
