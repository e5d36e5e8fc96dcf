// A sortable, paginated table. Only the rows of the current page are in the DOM.

const ROWS = matchMedia("(max-width: 40rem)").matches ? 10 : 25

class Table {
  // Each column has a `title`, a `kind`, and the functions `text` and `sortKey` of an item. The kind is `name`, which
  // is truncated if it does not fit, `phrase`, which wraps between words, `number` or `state`.
  // Narrow screens hide the columns with `isWideOnly`, and show a column's `below` text as a second line instead.
  // Each item has a unique `key`. `onSelect` receives the name that the user clicks in a column with `isSelectable`.
  // A click in a column with `view` opens the view that this function returns for the item.
  // A column with `link` links to the URL that this function returns, unless that is empty.
  constructor(section, columns, { sort, onSelect }) {
    this.columns = columns
    this.onSelect = onSelect
    this.items = []
    this.isRead = false
    this.page = 0
    this.rows = new Map()
    this.column = columns[sort]
    this.isDescending = this.column.kind === "number"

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
    this.page += step
    this.draw()
  }

  sort(column) {
    this.isDescending = column === this.column ? !this.isDescending : column.kind === "number"
    this.column = column
    this.page = 0
    this.draw()
  }

  draw() {
    const { sortKey } = this.column
    const sign = this.isDescending ? -1 : 1
    const order = (one, other) => (one < other ? -1 : one > other ? 1 : 0)
    this.items.sort((one, other) => sign * order(sortKey(one) ?? -1, sortKey(other) ?? -1) || order(one.key, other.key))
    const last = Math.max(Math.ceil(this.items.length / ROWS) - 1, 0)
    this.page = Math.min(Math.max(this.page, 0), last)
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
    this.next.setAttribute("aria-disabled", String(this.page === last))
    this.previous.hidden = this.next.hidden = last === 0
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
      const select = () => (column.view ? openView(column.view(row.item)) : this.onSelect(column.text(row.item)))
      const tag = column.link ? "a" : "span"
      const value = column.isSelectable || column.view ? createButton("", select) : createElement(tag)
      const below = column.below && createElement("small", "narrow")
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
      if (column.link?.(item)) value.href = column.link(item)
      else if (column.link) value.removeAttribute("href")
      if (below) {
        setText(below, column.below(item))
        setTitle(below, column.below(item))
      }
      if (column.isAlert) cell.classList.toggle("alert", column.isAlert(item))
    })
  }
}

function style({ kind, isWideOnly }) {
  return isWideOnly ? `${kind} wide` : kind
}
