// A sortable, paginated table. Only the rows of the current page are in the DOM.

const ROWS = matchMedia("(max-width: 40rem)").matches ? 10 : 25

class Table {
  // Each column has a `title`, a `kind`, and the functions `text` and `sortKey` of an item. The kind is `name`, which
  // is truncated if it does not fit, `phrase`, which wraps between words, `number` or `state`.
  // Narrow screens hide the columns with `isWideOnly`, and show a column's `below` text as a second line instead.
  // A column's `note` is a second line on every screen.
  // Each item has a unique `key`. `onSelect` receives the name that the user clicks in a column with `isSelectable`.
  // A column with `view` links to the view that this function returns for the item.
  // A column with `link` links to the URL that this function returns, unless that is empty.
  // The sort order and the page are in the URL, as in `channels.sort=-size&channels.page=4`. `sort` is the default.
  constructor(section, columns, { sort, onSelect }) {
    this.columns = columns
    this.onSelect = onSelect
    this.items = []
    this.isRead = false
    this.rows = new Map()
    this.defaultColumn = columns[sort]
    this.sortParameter = `${section.id}.sort`
    this.pageParameter = `${section.id}.page`
    place.onChange(() => this.draw())

    const title = section.querySelector("h2")
    this.range = createElement("span")
    this.previous = createButton("Previous", () => this.changePage(-1))
    this.next = createButton("Next", () => this.changePage(1))
    const pages = createElement("nav", "", this.range, this.previous, this.next)
    pages.setAttribute("aria-label", `Pages of ${title.textContent.toLowerCase()}`)
    const head = createElement("div", "list-head")
    title.replaceWith(head)
    head.append(title, pages)

    this.heads = columns.map((column) => {
      const mark = createElement("span")
      mark.setAttribute("aria-hidden", "true")
      const cell = createElement("th", style(column), createButton(column.title, () => this.sort(column), mark))
      cell.scope = "col"
      return { column, cell, mark }
    })
    this.body = createElement("tbody")
    const headerRow = createElement("tr", "", ...this.heads.map((one) => one.cell))
    const table = createElement("table", "", createElement("thead", "", headerRow), this.body)
    table.setAttribute("aria-labelledby", title.id)
    this.empty = createElement("p", "empty", "None")
    head.after(table, this.empty)
    this.draw()
  }

  show(items) {
    this.isRead = true
    this.items = items
    this.draw()
  }

  changePage(step) {
    const page = Math.min(Math.max(this.page + step, 0), this.lastPage)
    if (page === this.page) return
    place.set({ [this.pageParameter]: page ? page + 1 : "" })
    this.draw()
  }

  sort(column) {
    const isDescending = column === this.column ? !this.isDescending : column.kind === "number"
    place.set({ [this.sortParameter]: `${isDescending ? "-" : ""}${urlName(column)}`, [this.pageParameter]: "" })
    this.draw()
  }

  // Takes the sort order and the page from the URL. A page beyond the end stays in the URL while the last page is
  // shown, because the list may still be loading.
  readPlace() {
    const order = place.get(this.sortParameter).toLowerCase()
    const column = this.columns.find((one) => urlName(one) === order.replace(/^-/, ""))
    this.column = column ?? this.defaultColumn
    this.isDescending = column ? order.startsWith("-") : this.column.kind === "number"
    this.lastPage = Math.max(Math.ceil(this.items.length / ROWS) - 1, 0)
    this.page = Math.min(Math.max(place.getNumber(this.pageParameter) - 1, 0), this.lastPage)
  }

  draw() {
    this.readPlace()
    const { sortKey } = this.column
    const sign = this.isDescending ? -1 : 1
    const order = (one, other) => (one < other ? -1 : one > other ? 1 : 0)
    this.items.sort((one, other) => sign * order(sortKey(one) ?? -1, sortKey(other) ?? -1) || order(one.key, other.key))
    const first = this.page * ROWS
    const shown = this.shown = this.items.slice(first, first + ROWS)
    this.drawRows(shown)
    for (const { column, cell, mark } of this.heads) {
      const isSorted = column === this.column
      setText(mark, isSorted ? (this.isDescending ? " ▼" : " ▲") : "")
      if (isSorted) cell.setAttribute("aria-sort", this.isDescending ? "descending" : "ascending")
      else cell.removeAttribute("aria-sort")
    }
    const range = `${integer(first + 1)}–${integer(first + shown.length)} of ${integer(this.items.length)}`
    setText(this.range, shown.length ? range : "")
    this.previous.setAttribute("aria-disabled", String(this.page === 0)) // `disabled` would lose the focus
    this.next.setAttribute("aria-disabled", String(this.page === this.lastPage))
    this.previous.hidden = this.next.hidden = this.lastPage === 0
    this.empty.hidden = shown.length > 0 || !this.isRead
  }

  // Each item keeps its row element across redraws, so that the keyboard focus stays on the same item.
  drawRows(shown) {
    const focused = document.activeElement
    const rows = new Map(shown.map((item) => [item.key, this.rows.get(item.key) ?? this.makeRow()]))
    for (const item of shown) this.fill(rows.get(item.key), item)
    this.rows = rows
    const elements = [...rows.values()].map((row) => row.element)
    const { children } = this.body
    if (elements.length !== children.length || elements.some((one, index) => one !== children[index])) {
      this.body.replaceChildren(...elements)
      if (focused !== document.activeElement && focused?.isConnected) focused.focus({ preventScroll: true })
    }
  }

  makeRow() {
    const row = { item: null }
    row.cells = this.columns.map((column, index) => {
      const cell = createElement(index ? "td" : "th", style(column))
      if (!index) cell.scope = "row"
      if (column.kind !== "name") return { cell, value: cell }
      const select = () => this.onSelect(column.text(row.item))
      const tag = column.link || column.view ? "a" : "span"
      const value = column.isSelectable ? createButton("", select) : createElement(tag)
      const below = (column.below || column.note) && createElement("small", column.note ? "remark" : "narrow")
      cell.append(createElement("div", "truncated", value, below ?? ""))
      return { cell, value, below }
    })
    row.element = createElement("tr", "", ...row.cells.map(({ cell }) => cell))
    return row
  }

  fill(row, item) {
    row.item = item
    this.columns.forEach((column, index) => {
      const { cell, value, below } = row.cells[index]
      const text = column.text(item) ?? ""
      setText(value, text)
      if (column.kind === "name") setTitle(cell, text)
      const href = column.view ? linkTo(column.view(item)) : column.link?.(item)
      if (href) value.href = href
      else if (column.link) value.removeAttribute("href")
      if (below) {
        const line = (column.below ?? column.note)(item)
        setText(below, line)
        setTitle(below, line)
      }
      if (column.isAlert) cell.classList.toggle("alert", column.isAlert(item))
    })
  }
}

// Returns a column's name in the URL, such as `in_per_s` for "In/s".
function urlName({ title }) {
  return title.toLowerCase().replace("/", " per ").replaceAll(" ", "_")
}

function style({ kind, isWideOnly }) {
  return isWideOnly ? `${kind} wide` : kind
}
