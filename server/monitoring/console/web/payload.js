// Formats a payload as JSON, text or a hex dump. The server's search (matching.py) must find whatever is shown here.

const NARROW = matchMedia("(max-width: 44rem)")
const INDENT_MAX = 20

// Controls, bidirectional marks and invisible characters can hide or reorder text. Joiners and tags are part of Persian
// words and of emoji, so they are escaped only after an ASCII character, where they join nothing.
const MISLEADING = new RegExp([
  /[\0-\t\v-\x1f\x7f-\x9f\xad\u061c\u180e\u200b\u200e\u200f\u2028-\u202e\u2060-\u206f\ufeff\ufff9-\ufffb]/u.source,
  /(?<![^\0-\x7f])[\u200c\u200d\u{e0000}-\u{e007f}]+/u.source,
].join("|"), "gu")

// Uses only the escapes of JSON, so that displayed JSON stays valid and keeps its value.
function escapeMisleading(text) {
  const escapeUnit = (unit) => SHORT_ESCAPES[unit] ?? `\\u${unit.charCodeAt(0).toString(16).padStart(4, "0")}`
  return text.replace(MISLEADING, (found) => found.split("").map(escapeUnit).join(""))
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

// Shows the Unicode escapes of valid JSON as their characters. If one escape has to remain, all do, because the search
// could not find a copied text that starts inside an escape and continues with decoded characters.
function decodeEscapes(json) {
  const decoded = json.replace(/\\u([0-9a-fA-F]{4})|\\./g, (escape, digits) => {
    if (!digits) return escape
    const unit = String.fromCharCode(parseInt(digits, 16))
    return /[\0-\x1f"\\]/.test(unit) ? escape : unit
  })
  const hasLoneSurrogate = /\p{Surrogate}/u.test(decoded)
  const hasEscape = /\\\s*u(\s*[0-9a-fA-F]){4}/.test(escapeMisleading(decoded)) // the search ignores whitespace
  return hasLoneSurrogate || hasEscape ? json : decoded
}

// Returns the payload in `format`, and the format used: invalid JSON falls back to text, and invalid UTF-8 to hex.
function formatPayload(data, format, isCut) {
  if (format === "hex") return [asHex(data), format]
  let text = null
  try {
    text = new TextDecoder("utf-8", { fatal: format !== "text", ignoreBOM: true }).decode(data, { stream: isCut })
    return [escapeMisleading(format === "text" ? text : decodeEscapes(asJson(text))), format]
  } catch {
    return text === null ? [asHex(data), "hex"] : [escapeMisleading(text), "text"]
  }
}
