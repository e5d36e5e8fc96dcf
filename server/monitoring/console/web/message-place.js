// Keeps the position of a channel's message list in the URL: `contains`, and `seq` or `time_ms`.
// A consumer's view has no such position, because it opens at the message for which the consumer is waiting now.
//
// A link alone never starts a search, because another site could then guess at payloads by timing the node (O1472).
// A search resumes only if the user has started it in this history entry, whose state no other site can set.

function isChannelView(channel) {
  return linkTo(place.view) === linkTo({ channel })
}

// Returns the position as `MessageBrowser.load` takes it. A mistyped number is left out.
function readMessagePlace() {
  const contains = place.get("contains")
  const number = (name) => (/^\d+$/.test(place.get(name)) ? { [name]: place.get(name) } : null)
  if (contains && contains === history.state?.contains) return { contains, ...number("seq") }
  return number("seq") ?? number("time_ms") ?? {}
}

// A response can arrive after the user has left the channel, and must not change the URL of another view.
function writeMessagePlace(channel, { contains = "", seq = "", time_ms: time = "" }) {
  if (!isChannelView(channel)) return
  if (contains && contains !== history.state?.contains) history.replaceState({ ...history.state, contains }, "")
  place.set({ contains, seq: String(seq), time_ms: String(time) })
}

// Copies the current history entry, so that the next position replaces the copy.
function addMessageHistoryEntry(channel) {
  if (!isChannelView(channel)) return
  try {
    history.pushState(null, "", place.link)
  } catch (error) {
    console.info(`history: ${error.message}`) // browsers limit the rate of these calls
  }
}

// Shows the URL's position. The search text of a link is only put into the search field.
async function loadMessagePlace(browser) {
  const position = readMessagePlace()
  const offered = position.contains ? "" : place.get("contains")
  const loading = browser.load(position)
  if (!offered) return

  byId("contains").value = offered
  await loading
  const isStillOffered = browser.place === position && !byId("finder").hidden
  if (isStillOffered) browser.remark("Press Find to search for the link's text.")
}

// Shows the URL's position after a link, Back or Forward that stays within the open channel.
function followMessagePlace(browser) {
  if (!browser.isOpen || !isChannelView(browser.channel)) return
  const position = readMessagePlace()
  const hasOffer = place.get("contains") && !position.contains
  if (hasOffer || linkTo(position) !== linkTo(browser.place)) loadMessagePlace(browser)
}

function createMessageLink(channel, seq) {
  const link = createElement("a", "", `Message ${seq}`)
  link.href = linkTo({ channel, seq })
  return link
}
