// The banner that lists the current problems, each with its place and the next step. It is hidden if there are none.

const SEVERITIES = { error: "Error", warning: "Warning", unknown: "Unknown" }
const CONSUMER_KINDS = [
  "lost", "dead_letters", "dropped", "stuck", "unresponsive", "late_acks", "near_limit", "held_back",
  "consumer_missing", "consumer_skips", "consumer_differs", "consumer_lost", "consumer_cut_off", "consumer_idle",
]
const LONG_WORD = /(\S{40})\S{12,}(\S{8})/gu

const DISCONNECTED = {
  severity: "error",
  place: "this page",
  text: "not connected to the node, so everything below may be out of date",
  advice: "Check that the node is running, or open the console of another node",
}

function placeOf(channel, consumerTitle) {
  return `channel "${channel}", ${consumerTitle}`
}

// Returns a problem that a leader has reported at `time`, as it is listed while no leader checks it.
function asUnchecked(problem, time) {
  const advice = "This is checked again when a leader reports"
  return { ...problem, severity: "unknown", text: `as of ${utcTime(time)}, ${problem.text}`, advice, commands: [] }
}

// Returns the parts of an advice. Backticks only select the font: a copy button needs an entry in `commands`.
function createAdvice(advice, commands) {
  const code = (part) => (commands.includes(part) ? createCommand(part) : createElement("code", "", part))
  return advice.split("`").map((part, index) => (index % 2 ? code(part) : printable(part)))
}

class Banner {
  constructor() {
    this.all = []
    this.problems = []
    this.unchecked = [] // the channels' problems in the last findings, which are listed while there are no new ones
    this.omitted = 0
    this.rows = []
  }

  // `checkedAt` is the time of the leader's last findings.
  show(event, checkedAt) {
    const { problems } = event
    if (hasFindings(event)) {
      this.unchecked = problems.filter((one) => one.channel).map((one) => asUnchecked(one, checkedAt))
      this.problems = problems
    } else {
      const isListed = ({ kind, place: where }) => problems.some((one) => one.kind === kind && one.place === where)
      this.problems = [...problems, ...this.unchecked.filter((one) => !isListed(one))]
    }
    this.omitted = event.problems_omitted
    this.draw(this.problems)
  }

  // If `channel` is given, hides the warnings about nodes, and the problems of other channels and consumers.
  restrict(channel, consumerId, consumerTitle) {
    this.channel = channel
    this.consumerId = consumerId
    this.consumerTitle = consumerTitle
    this.draw(this.all)
  }

  // Returns whether a problem concerns this consumer. A follower has no other sign that it gives up messages.
  mentions({ channel, title, type, lost }) {
    return this.problems.some((one) => {
      if (!CONSUMER_KINDS.includes(one.kind) || one.place !== placeOf(channel, title)) return false
      if (type !== "plain") return true

      // One client's plain subscriptions share a title, so only their own values tell which one is meant.
      if (one.kind === "lost") return lost > 0
      return !one.consumer_id && !isGivenUpCounted()
    })
  }

  // Returns whether a problem of the open channel concerns another consumer than the open one.
  isOfOtherConsumer({ kind, channel, place: where, consumer_id: id }) {
    if (!this.consumerId) return false
    if (id) return id !== this.consumerId
    const namesConsumer = CONSUMER_KINDS.includes(kind) && where !== `channel "${channel}"`
    return namesConsumer && where !== placeOf(channel, this.consumerTitle)
  }

  // A hidden banner means that all is well, which the page cannot know without a connection.
  showDisconnected() {
    this.draw([DISCONNECTED, ...this.problems])
  }

  // Rows are updated in place, so that the user can select a command while a count beside it changes.
  draw(all) {
    this.all = all
    const isRelevant = (one) => {
      if (!one.channel) return one.severity === "error"
      return one.channel === this.channel && !this.isOfOtherConsumer(one)
    }
    const problems = this.channel ? all.filter(isRelevant) : all
    byId("problems").hidden = !problems.length
    setText(byId("problems-count"), problems.length ? plural(problems.length + this.omitted, "problem") : "")
    showOmitted(byId("problems"), this.omitted)
    while (this.rows.length > problems.length) this.rows.pop().element.remove()
    while (this.rows.length < problems.length) this.rows.push(this.addRow())
    problems.forEach((problem, index) => this.fill(this.rows[index], problem))
  }

  addRow() {
    const row = {
      severity: createElement("b", "severity"),
      place: createElement("b", "place"),
      text: createElement("span", "text"),
      advice: createElement("span", "advice"),
      link: createElement("a"),
    }
    const finding = createElement("p", "", row.place, ": ", row.text, " ", row.link)
    row.element = createElement("li", "", row.severity, finding, createElement("p", "", row.advice))
    byId("problems").querySelector("ul").append(row.element)
    return row
  }

  fill(row, problem) {
    row.element.className = problem.severity
    setText(row.severity, SEVERITIES[problem.severity] ?? problem.severity)
    const { channel, consumer_id: consumer, commands = [] } = problem
    const place = printable(problem.place)
    const short = place.replace(LONG_WORD, "$1…$2")
    setText(row.place, short)
    setTitle(row.place, short === place ? "" : place)
    setText(row.text, problem.text) // it may contain a command, which would lose a quote if it were shortened
    if (problem.advice !== row.problem?.advice) row.advice.replaceChildren(...createAdvice(problem.advice, commands))
    row.link.hidden = !channel || Boolean(consumer ? this.consumerId : this.channel)
    row.link.href = `#${new URLSearchParams({ channel, ...(consumer && { consumer }) })}`
    const blamesMessage = problem.kind === "stuck" && commands.length > 0 // the command skips that message
    setText(row.link, blamesMessage ? "Show message" : consumer ? "Show consumer" : "Show channel")
    row.problem = problem
  }
}
