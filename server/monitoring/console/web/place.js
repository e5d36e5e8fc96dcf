// Keeps the user's place in the URL's fragment, so that it survives Back, Forward and a reload, and can be shared.
//
// A link, a submitted search or a jump to a message adds a history entry. Any other change, such as typing or sorting,
// replaces the current entry. Only the user's actions change the URL: data that arrives never does.

const URL_RETRY_MS = 1000

// Returns the link to the place with these parameters.
function linkTo(parameters) {
  return `#${new URLSearchParams(parameters)}`
}

class Place {
  constructor() {
    this.listeners = []
    this.retryTimer = 0
    this.overviewLink = "#" // the overview as this tab last showed it
    this.read()

    // Unlike `hashchange`, this event precedes the browser's restoring of the scroll position, which needs the view.
    addEventListener("popstate", () => {
      if (!this.view.channel) this.overviewLink = this.link
      this.read()
      for (const listener of this.listeners) listener()
    })
  }

  // Calls `listener` after a link, Back, Forward or an edit of the address. `set` does not call it.
  onChange(listener) {
    this.listeners.push(listener)
  }

  get(name) {
    return this.parameters.get(name) ?? ""
  }

  // Returns a parameter that is a positive integer, or 0 if it is missing or mistyped.
  getNumber(name) {
    const text = this.get(name)
    return /^\d{1,15}$/.test(text) ? Number(text) : 0
  }

  // The parameters that select a channel or a consumer, as `console/details` takes them. The overview has none.
  get view() {
    const channel = this.get("channel")
    if (!channel) return {}
    if (this.get("consumer")) return { channel, consumer: this.get("consumer") }
    if (!this.get("name")) return { channel }
    const isDurable = this.parameters.has("durable") && !["0", "false"].includes(this.get("durable"))
    return { channel, name: this.get("name"), client: this.get("client"), ...(isDurable && { durable: 1 }) }
  }

  get link() {
    return linkTo(this.parameters)
  }

  // Changes parameters of the current history entry. An empty value or 0 removes its parameter.
  set(values) {
    for (const [name, value] of Object.entries(values)) {
      if (value) this.parameters.set(name, value)
      else this.parameters.delete(name)
    }
    this.write()
  }

  read() {
    clearTimeout(this.retryTimer)
    this.parameters = new URLSearchParams(location.hash.slice(1))
  }

  // Browsers limit the rate of these calls, which a key that is held down can exceed. Some throw, others ignore them.
  write() {
    clearTimeout(this.retryTimer)
    const isWritten = () => (location.hash || "#") === this.link
    try {
      if (!isWritten()) history.replaceState(history.state, "", this.link)
    } catch (error) {
      console.info(`history: ${error.message}`)
    }
    if (!isWritten()) this.retryTimer = setTimeout(() => this.write(), URL_RETRY_MS)
  }
}

const place = new Place()

// The document's title names the view first, because a browser's tab shows only the beginning.
class PageTitle {
  constructor() {
    this.view = []
    this.server = document.title
  }

  setView(...names) {
    this.view = names
    this.draw()
  }

  setServer(name) {
    this.server = name
    this.draw()
  }

  draw() {
    setTitle(document, [...this.view, this.server].filter(Boolean).join(" · "))
  }
}

const pageTitle = new PageTitle()
