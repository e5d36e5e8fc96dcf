// The console's entry point. Connects the server-sent events, the tables and the search field.

const EVENT_TIMEOUT_MS = 5000
const RETRY_MS = 2000
const ANNOUNCE_MS = 500

const overview = new Overview()
const traffic = new LeaderTraffic()
const search = byId("search")
let serverId = ""
let announceTimer = 0

const onSelect = (name) => {
  search.value = `"${printable(name)}"`
  changeFilter()
  search.focus()
  search.scrollIntoView() // the results are below the field
}
const banner = new Banner()
const details = new Details(() => showPlace())
const clusterTables = new ClusterTables({ matcher: rowMatcher, onPoll: showChannels })
const disk = new Disk()
const tables = {
  channels: new Table(byId("channels"), CHANNEL_COLUMNS, { sort: 3 }),
  consumers: new Table(byId("consumers"), CONSUMER_COLUMNS, { sort: 4 }),
  clients: new Table(byId("clients"), CLIENT_COLUMNS, { sort: 2, onSelect }),
}
const channels = new Scan("channelsz?subs=1&progress=1&", "channels", {
  toItem: readChannel,
  withoutRates: channelWithoutRates,
  done: () => showChannels(),
  parameter: "channel",
  shown: () => new Set([...tables.channels.shown, ...tables.consumers.shown].map((one) => one.channel ?? one.name)),
})
const clients = new ClientScan({
  column: () => tables.clients.column,
  done: () => showClients(),
  shown: () => tables.clients.shown.filter((one) => !one.isClosed).map((one) => one.id),
})
const pollers = [channels, clients, traffic, details.watch, clusterTables].map((one) => one.poller)
const live = new LiveStatus(traffic, { onEventsExpiry: forgetEvents, onLeaderChange: pollNewLeader })
addStamps()

// Gives each part of the page the time of its data.
function addStamps() {
  const { events, reports, findings } = live
  live.stamp(byId("node").parentElement, [events])
  live.stamp(byId("totals").parentElement, [events])
  for (const id of ["throughput", "writes"]) live.stamp(byId(id), [events])
  live.stamp(byId("problems"), [events, reports])
  live.stamp(byId("nodes"), [events, reports], { oldestRow: () => clusterTables.oldestReportAt })
  live.stamp(byId("copies"), [events, findings, clusterTables.feed])
  live.stamp(byId("moves"), [events, findings])
  for (const id of ["disk", "growth"]) live.stamp(byId(id), [disk.feed])
  for (const id of ["details", "backlog", "pending", "members"]) live.stamp(byId(id), [details.watch.feed])

  const rowTime = (scan, table, key) => ({ oldestRow: () => scan.oldest(table.shown.map(key)) })
  live.stamp(byId("channels"), [channels.feed], rowTime(channels, tables.channels, (one) => one.key))
  live.stamp(byId("consumers"), [channels.feed], rowTime(channels, tables.consumers, (one) => one.channel))
  live.stamp(byId("clients"), [clients.feed], rowTime(clients, tables.clients, (one) => one.key))

  // These totals do not come from the events.
  const ofAllChannels = { isQuiet: true, oldestRow: () => channels.oldestOfAll() }
  for (const label of ["Lag", "Lost"]) live.stamp(overview.box(label), [channels.feed], ofAllChannels)
  live.stamp(overview.box("Disk use"), [disk.feed], { isQuiet: true })
}

// The leader can change while the events have stopped, and the tables can have its counts before the next event.
function forgetEvents() {
  overview.forgetRates()
  setText(byId("consumers-note"), givenUpNote(null))
  details.watch.forgetId() // a restarted server can give it to another consumer, and answer before the next event
}

// The previous leader's rates no longer apply, and a request that waits for it may never be answered.
function pollNewLeader() {
  traffic.clear()
  for (const source of [channels, clients, details.watch]) source.forgetRates()
  for (const poller of pollers) poller.restart()
}

// Returns a predicate that tests whether any of its arguments, as it is displayed, matches the search field.
function matcher() {
  const query = printable(search.value.trim())
  if (!query) return () => true
  if (/^".+"$/.test(query)) return (...names) => names.map(printable).includes(query.slice(1, -1))
  const part = query.toLowerCase()
  return (...names) => names.some((name) => printable(name).toLowerCase().includes(part))
}

// Returns a predicate for rows whose first name is a channel's. A channel's view lists only its own rows.
function rowMatcher() {
  const viewed = details.query.channel
  return viewed ? (channel) => channel === viewed : matcher()
}

function showChannels() {
  const matches = rowMatcher()
  const consumers = []
  const found = []
  for (const channel of channels.known.values()) {
    const matching = channel.consumers.filter((one) => matches(one.channel, one.name, ...one.clients))
    for (const one of matching) consumers.push(one)
    if (matching.length || matches(channel.name)) found.push(channel)
  }
  clusterTables.showCopies()
  tables.channels.show(found)
  tables.consumers.show(consumers)
  showSummary()
}

// Returns the total lag and lost messages of all consumers, regardless of the search filter.
function sums() {
  if (!channels.round) return { lag: null, lost: null }
  const all = [...channels.known.values()].flatMap((channel) => channel.consumers)
  return { lag: combinedLag(all, (sum, lag) => sum + lag), lost: all.reduce((sum, one) => sum + one.lost, 0) }
}

function showClients() {
  const matches = matcher()
  tables.clients.show(clients.items().filter((one) => matches(one.id)))
  setText(byId("clients-note"), overview.isServing ? clients.note : "Publish rates are unavailable.")
  showSummary()
}

// Another filter makes other lists, which start at their first pages.
function changeFilter() {
  const firstPages = [...Object.values(tables), clusterTables.copies].map((table) => [table.pageParameter, ""])
  place.set({ filter: search.value, ...Object.fromEntries(firstPages) })
  find()
}

function showPlace() {
  search.value = place.get("filter")
  find()
}

function find() {
  showChannels()
  showClients()
  clearTimeout(announceTimer)
  announceTimer = setTimeout(announceResults, ANNOUNCE_MS)
}

function isLoading() {
  return !channels.round || !clients.round
}

// Counts the rows that match the filter. It runs whenever they change.
function showSummary() {
  const lists = [["channel", tables.channels], ["consumer", tables.consumers], ["client", tables.clients]]
  const counts = lists.map(([noun, table]) => plural(table.items.length, noun))
  const copies = clusterTables.copies.items.length
  if (copies) counts.unshift(copies === 1 ? "1 mirror or source" : `${integer(copies)} mirrors and sources`)
  const text = isLoading() ? "Loading…" : counts.join(", ")
  setText(byId("found"), search.value.trim() ? text : "")
}

// Screen readers announce the summary only after a search, because it can change with every poll.
// This repeats until the lists are complete, because the filter can come from the URL before any data.
function announceResults() {
  setText(byId("announcement"), byId("found").textContent)
  if (isLoading()) announceTimer = setTimeout(announceResults, ANNOUNCE_MS)
}

// Another server ID means a restart, after which the same IDs and sequences can belong to other data.
function forgetServer() {
  for (const part of [clusterTables, channels, clients, traffic]) part.clear()
  details.forget()
  disk.poller.restart()
}

function handleEvent(event) {
  if (serverId && serverId !== event.server_id) forgetServer()
  serverId = event.server_id
  if (!live.isConnected) overview.loadHistory()
  live.show(event)
  const diskBytes = disk.nodeId === event.node_id ? disk.usedBytes : null
  const totals = { ...traffic.complete(event), disk_bytes: diskBytes }
  if (live.alert) totals.pending = null // a leader without a quorum has its last totals until it steps down
  overview.show(totals, sums())
  banner.show(event, live.findings.readAt)
  clusterTables.show(event)
  showSummary()
  setText(byId("consumers-note"), givenUpNote(overview.countedSince))
  live.draw()
}

// Handles the events of one connection. Always throws in the end, because the response never finishes normally.
async function listen(aborter) {
  let timer = 0
  const resetTimer = () => {
    clearTimeout(timer)
    timer = setTimeout(() => aborter.abort(), EVENT_TIMEOUT_MS)
  }
  try {
    resetTimer()
    const response = await fetchFromNode("events", { signal: aborter.signal, cache: "no-store" })
    if (!response.ok) throw new Error((await response.text()).trim())
    const reader = response.body.pipeThrough(new TextDecoderStream()).getReader()
    let text = ""
    for (;;) {
      const { done, value } = await reader.read()
      if (done) throw new Error("")
      resetTimer()
      const events = (text + value).split("\n\n")
      text = events.pop()
      for (const one of events) handleEvent(JSON.parse(one.slice("data: ".length)))
    }
  } finally {
    clearTimeout(timer)
  }
}

// Reconnects after every error. A hidden tab disconnects, because browsers allow only a few connections per server.
async function stayConnected() {
  for (;;) {
    if (document.hidden) {
      await new Promise((resolve) => document.addEventListener("visibilitychange", resolve, { once: true }))
      continue
    }
    const aborter = new AbortController()
    const hide = () => aborter.abort()
    document.addEventListener("visibilitychange", hide, { once: true })
    try {
      await listen(aborter)
    } catch (error) {
      console.info(`events: ${error.message}`)
      const known = /^\d{3} /.test(error.message) ? ` (${error.message})` : ""
      const { readAt } = live.events
      const state = readAt ? `Connection lost at ${utcTime(readAt)}` : "Not connected"
      live.showDisconnected(document.hidden ? "Connecting…" : `${state}, retrying${known}`)
      if (!document.hidden) banner.showDisconnected()
    }
    document.removeEventListener("visibilitychange", hide)
    if (!document.hidden) await wait(RETRY_MS)
  }
}

search.addEventListener("input", changeFilter)
search.value = place.get("filter")
showSummary()
announceResults()
startKeyboard()
keepScrollPosition()
const shouldPoll = () => live.isConnected && !document.hidden
stayConnected()
channels.poller.run(shouldPoll)
clients.poller.run(shouldPoll)
traffic.poller.run(() => shouldPoll() && traffic.isNeeded)
details.watch.poller.run(() => !document.hidden && details.query.channel)
clusterTables.poller.run(shouldPoll)
disk.run(shouldPoll)
