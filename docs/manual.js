// The search reads a leading dash as "without this word", so a query for an option such as --store would find nothing.
document.querySelector(".md-search__input").addEventListener("input", ({ target }) => {
  const query = target.value.replace(/(^|\s)-+(?=\w)/g, "$1");
  if (query !== target.value) target.value = query;
});

// The search takes every word as a prefix, so the "a" of "add a node" would match "ack", "archive" and hundreds more.
// The theme has no setting for this, so such words are removed from the query on its way to the search worker.
const STOP_WORDS = /(?<=^|\s)(a|an|and|as|at|be|by|can|do|for|how|i|in|is|it|my|no|not|of|on|or|the|to)\s+(?=\S)/gi;
const postToWorker = Worker.prototype.postMessage;
Worker.prototype.postMessage = function (message) {
  const isQuery = typeof message.data === "string";
  postToWorker.call(this, isQuery ? { ...message, data: message.data.replace(STOP_WORDS, "") } : message);
};
