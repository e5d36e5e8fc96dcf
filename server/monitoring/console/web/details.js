// The view of one channel or consumer. The URL's fragment selects it, so that links and the Back button work.

const PAGE_MESSAGES = 10
const MOVED_NOTE = "Only JetStream knows this consumer's workers and pending messages."

const CLIENT_COLUMN = { title: "Client", kind: "name", text: (one) => one.client, sortKey: (one) => one.client }
const MEMBER_COLUMNS = [
  { ...CLIENT_COLUMN, text: (one) => (one.role ? `${one.client} (${one.role})` : one.client) },
  { title: "Unacked", kind: "number", text: unacked, sortKey: (one) => one.pending },
  { title: "Ack wait", kind: "number", text: (one) => duration(one.ack_wait_s), sortKey: (one) => one.ack_wait_s },
]
const PENDING_COLUMNS = [
  { title: "Message", kind: "name", text: (one) => String(one.key), sortKey: (one) => one.key, isSelectable: true },
  { ...CLIENT_COLUMN, below: (one) => (one.retry_in_s ? `retry ${nextRetry(one)}` : nextRetry(one)) },
  { title: "Age", kind: "number", text: (one) => duration(one.age_s), sortKey: (one) => one.age_s },
  { title: "Deliveries", kind: "number", text: (one) => integer(one.deliveries), sortKey: (one) => one.deliveries },
  {
    title: "Next retry", kind: "number", text: (one) => nextRetry(one) || UNKNOWN,
    sortKey: (one) => one.retry_in_s, isWideOnly: true,
  },
]

function nextRetry({ retry_in_s: seconds, is_in_progress: isInProgress }) {
  return isInProgress ? "in progress" : seconds ? `in ${duration(seconds)}` : ""
}

function channelFacts({ msgs, bytes: size, first_seq: first, last_seq: last, limits, settings = {}, holder }) {
  const limit = (value, format) => (value ? format(value) : "unlimited")
  const state = (isOn) => (isOn ? "on" : "off")
  const facts = {
    Sequences: msgs ? `${first} to ${last}` : "none",
    Messages: `${integer(msgs)} of ${limit(limits.max_msgs, integer)}`,
    Size: `${bytes(size)} of ${limit(limits.max_bytes, bytes)}`,
    max_age: limit(limits.max_age_ns / 1e9, duration),
    max_inactivity: limit(limits.max_inactivity_ns / 1e9, duration),
    max_subs: limit(limits.max_subs, integer),
    max_deliveries: limit(limits.max_deliveries, integer),
    remove_acked: state(limits.remove_acked),
    ...(limits.remove_acked && { min_age: duration(limits.min_age_ns / 1e9) }),
    refuse_when_full: state(limits.refuse_when_full),
    single_active: state(limits.single_active),
    ...(limits.keep_for?.length && { keep_for: limits.keep_for.join(", ") }),
  }
  // Any other setting that is on appears as the server has formatted it. `min_age` has no effect on its own.
  const others = Object.entries(settings).filter(([key]) => !(key in facts) && key !== "min_age")
  return { ...facts, ...Object.fromEntries(others), ...(holder && { "Held back by": holder }) }
}

class Details {
  // `onChange` is called when the URL leads to another place.
  constructor(onChange) {
    this.query = {}
    this.browser = new MessageBrowser()
    const line = { name: "unsent or unacked", field: "unfinished", text: integer }
    this.backlog = new Chart(byId("backlog"), [line], 10, { isZoomed: true })
    const onSelect = (seq) => this.browser.load({ seq }).then(() => byId("messages").scrollIntoView())
    this.members = new Table(byId("members"), MEMBER_COLUMNS, { sort: 1 })
    this.pending = new Table(byId("pending"), PENDING_COLUMNS, { sort: 0, onSelect })
    this.oldestMessage = new OldestMessage(this.browser)
    this.watch = new ViewWatch({ onReply: (reply) => this.update(reply), onExpiry: (reply) => this.expire(reply) })
    place.onChange(() => {
      if (linkTo(place.view) !== this.viewLink) this.open()
      else followMessagePlace(this.browser)
      onChange()
    })
    this.open()
  }

  open() {
    const query = this.query = place.view
    this.viewLink = linkTo(query)
    const isConsumer = this.isConsumer = "consumer" in query || "name" in query
    this.watch.open(query)
    document.body.dataset.view = query.channel ? (isConsumer ? "consumer" : "channel") : "overview"
    banner.restrict(query.channel, isConsumer ? Number(query.consumer ?? -1) : 0)
    this.browser.clear(query.channel, isConsumer ? 1 : PAGE_MESSAGES) // also stops a search
    if (!query.channel) return pageTitle.setView()
    byId("to-overview").href = place.overviewLink
    this.backlog.clear()
    this.oldestMessage.clear()
    this.show({})
    scrollTo(0, 0)
    byId("details-title").focus()
  }

  // Discards what the view has read, and reads it again.
  forget() {
    this.watch.open(this.watch.query)
    this.browser.forget()
    if (this.query.channel) this.show({})
  }

  update(reply) {
    this.show(reply)
    if (this.isConsumer) this.backlog.add(reply)
    if (reply.consumer?.moved_to) return
    if (reply.consumer) this.oldestMessage.follow(reply.consumer)
    else if (!this.isConsumer && reply.limits && !this.browser.isOpen) loadMessagePlace(this.browser)
  }

  expire(reply) {
    this.show(reply)
    this.backlog.expire()
  }

  show(reply) {
    const { consumer, activity, error, dead_letters: deadLetters } = reply
    const { channel } = this.query
    if (consumer) banner.restrict(channel, consumer.id, consumer.title)
    setText(byId("details-title"), `Channel "${channel}"${consumer ? `, ${consumer.title}` : ""}`)
    pageTitle.setView(consumer?.title ?? this.query.name ?? this.query.consumer, channel)
    for (const [id, name] of [["to-channel", channel], ["to-dead-letters", deadLetters]]) {
      byId(id).hidden = !name
      byId(id).href = linkTo({ channel: name })
    }
    const isFollower = consumer?.member_count && consumer.no_progress_s === null
    const note = isFollower ? "The leader's rates, ages and deliveries are unavailable." : ""
    const isMoved = Boolean(consumer?.moved_to)
    setText(byId("details-note"), error ?? (isMoved ? MOVED_NOTE : note))
    this.showResume(reply.resume)
    byId("holding").hidden = !consumer || isMoved
    byId("messages").hidden = isMoved
    const publishers = reply.limits && clusterTables.switchNote(channel)
    const facts = Object.entries({
      ...(consumer && {
        State: stateName({ state: stateKey(activity), clients: consumer.members }),
        ...(consumer.moved_to && { "Moved to": consumer.moved_to }),
        "Acks/s": ackRate(activity.acks_per_s),
        ...(activity.repeats_per_s > 0 && { "Repeated acks/s": ackRate(activity.repeats_per_s) }),
        Drain: drainText(drainSeconds(activity)),
        "No ack for": duration(consumer.no_progress_s || null),
        Lag: integer(consumer.lag),
      }),
      ...(publishers && { Publishers: publishers }),
      ...(reply.limits && channelFacts(reply)),
    })
    const entry = ([name, value]) => [createElement("dt", "", name), createElement("dd", "", value)]
    byId("facts").replaceChildren(...facts.map((fact) => createElement("div", "", ...entry(fact))))
    for (const [list, total] of [["members", "member_count"], ["pending", "pending_count"]]) {
      this[list].show(consumer?.[list] ?? [])
      showOmitted(byId(list), consumer ? consumer[total] - consumer[list].length : 0)
    }
    this.browser.setStored(reply)

    // Nothing points to the messages of a late, paused or unresponsive consumer, so no skip is offered.
    const offersSkip = consumer && !["late_acks", "paused"].includes(activity.state) && !activity.unresponsive_client
    this.browser.setPending(offersSkip ? consumer.pending : [])
  }

  // The banner lists only a few pauses, so the view has the command too. Redrawing it would end the user's selection.
  showResume(command) {
    byId("resume").hidden = !command
    if (command && command !== this.resumeCommand) {
      byId("resume").replaceChildren("To resume this durable: ", createCommand(command))
    }
    this.resumeCommand = command
  }
}
