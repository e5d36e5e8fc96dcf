// Keeps the position of a channel's message list in the URL: `contains`, and `seq` or `time_ms`.
// A consumer's view has no such position, because it opens at the message for which the consumer is waiting now.

function isChannelView(channel) {
  return linkTo(place.view) === linkTo({ channel })
}

// Returns the position as `MessageBrowser.load` takes it. A mistyped number is left out.
function readMessagePlace() {
  const contains = place.get("contains")
  const number = (name) => (/^\d{1,20}$/.test(place.get(name)) ? { [name]: place.get(name) } : null)
  if (contains) return { contains, ...number("seq") }
  return number("seq") ?? number("time_ms") ?? {}
}

// A response can arrive after the user has left the channel, and must not change the URL of another view.
function writeMessagePlace(channel, { contains = "", seq = "", time_ms: time = "" }) {
  if (isChannelView(channel)) place.set({ contains, seq: String(seq), time_ms: String(time) })
}

// Shows the URL's position after a link, Back or Forward that stays within the open channel.
function followMessagePlace(browser) {
  if (!browser.isOpen || !isChannelView(browser.channel)) return
  const position = readMessagePlace()
  if (linkTo(position) !== linkTo(browser.place)) browser.load(position)
}

function createMessageLink(channel, seq) {
  const link = createElement("a", "", `Message ${seq}`)
  link.href = linkTo({ channel, seq })
  return link
}
