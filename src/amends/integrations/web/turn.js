// <amends-turn message="ID"> shows the outcome of a chat's turn, with Undo and Retry. `UndoRoutes` is its server.
// It parses no HTML and has no inline style, so labels stay text and a strict content security policy allows it.

const MESSAGES_MAX = 50 // in one request
const FIRST_POLL_MS = 1000
const LAST_POLL_MS = 30_000
const REQUEST_WITHIN_MS = 90_000
const LASTING_REFUSALS = ['changed', 'final']

// All colours derive from the page's text, so the card suits any theme.
const STYLE = `
  :host { display: block }
  :host([hidden]), [hidden] { display: none }
  .filled { display: flex; flex-wrap: wrap; align-items: center; gap: .5em; padding: .55em .6em .55em .9em;
    border: 1px solid color-mix(in srgb, currentColor 25%, transparent); border-radius: .7em }
  .filled[part~=undone] { border-style: dashed }
  .filled[part~=warning] { border-color: #c98a00; background: #c98a0018 }
  p { flex: 1 1 12em; margin: 0; overflow-wrap: anywhere; outline-offset: 3px }
  button { padding: .35em 1em; border: 1px solid; border-radius: .55em; background: none; color: inherit;
    font: inherit; cursor: pointer }
  button[aria-disabled=true] { opacity: .6; cursor: progress }`

const cards = new Set()
let timer
let pollMs = FIRST_POLL_MS
let version = 0 // An answer is dropped if something has happened since its request.
let isReading = false

// A server that renders React has no HTMLElement.
export class AmendsTurn extends (globalThis.HTMLElement ?? Object) {
  static observedAttributes = ['message', 'notice', 'retry', 'routes']

  static words = {
    undo: 'Undo',
    undoAgain: 'Try Undo again',
    retry: 'Retry',
    undoing: 'Undoing…',
    unavailable: 'The status of this request is not available right now.',
    unconfirmed: 'The undo could not be confirmed. Please try it again.',
    loggedOut: 'Log in to see the status of this request.',
    describe(outcome, notice) {
      const hasReceipt = !['unknown', 'unavailable'].includes(outcome.state)
      return join(outcome.text, hasReceipt ? notice?.beside_receipt : notice?.text)
    },
  }

  // Routes on another origin need their cookies too, but a redirect must not take the request anywhere else.
  static fetch = (url, options) => fetch(url, { ...options, credentials: 'include', redirect: 'error' })

  /** Read all cards again, because a turn or an undo changes what the others can do. */
  static refresh() {
    version += 1
    pollMs = FIRST_POLL_MS
    AmendsTurn.#readIn(20)
  }

  static #readIn(delayMs) {
    clearTimeout(timer)
    timer = setTimeout(AmendsTurn.#readAll, delayMs)
  }

  static async #readAll() {
    if (isReading || document.hidden) return
    isReading = true
    const began = version
    const named = [...cards].filter((card) => card.#message).reverse()
    for (const url of new Set(named.map((card) => card.#url('outcomes')))) {
      const left = named.filter((card) => card.#url('outcomes') === url)
      while (left.length && began === version) {
        const batch = left.splice(0, MESSAGES_MAX)
        const messages = batch.map((card) => card.#message)
        const outcomes = await post(url, { messages }).catch((error) => batch.map(() => describeError(error)))
        if (began !== version) break
        for (const [number, card] of batch.entries()) card.#accept(outcomes[number])
      }
    }
    isReading = false
    if (began !== version) {
      AmendsTurn.#readIn(0)
    } else if (named.some((card) => isUnsettled(card.#outcome))) {
      AmendsTurn.#readIn(pollMs)
      pollMs = Math.min(pollMs * 1.5, LAST_POLL_MS)
    }
  }

  #card = create('div', { part: 'card' })
  #text = create('p', { part: 'text', id: 'text', role: 'status', tabindex: '-1' })
  #retryButton = create('button', { part: 'button retry', 'aria-describedby': 'text' })
  #undoButton = create('button', { part: 'button undo', 'aria-describedby': 'text' })
  #outcome = blank('unknown')
  #refused = null // Only an undo finds a conflict, so its answer stays until the outcome changes.
  #undoStage = '' // "asking", "unconfirmed" if no final answer has come, or "failed" if a repeat got none either
  #isRetried = false
  #wasClicked = false

  constructor() {
    super()
    const sheet = new CSSStyleSheet()
    sheet.replaceSync(STYLE)
    this.attachShadow({ mode: 'open' }).adoptedStyleSheets = [sheet]
    this.shadowRoot.append(this.#card)
    this.#card.append(this.#text, this.#retryButton, this.#undoButton)
    // The second half of a double click could hit a button that has just appeared.
    this.#card.addEventListener('click', (event) => event.detail > 1 && event.stopPropagation(), { capture: true })
    this.#undoButton.onclick = () => this.#undo()
    this.#retryButton.onclick = () => this.#retry()
  }

  /** The server's `turn.as_json()`, or a list of them if a turn has had several requests. A plain text is shown as it is. */
  get notice() {
    const text = this.getAttribute('notice')
    try {
      const notices = [JSON.parse(text) ?? []].flat()
      // Once another delivery of the message has run, a refusal such as "Send it again" is out of date.
      const { state } = this.#outcome
      const isOutdated = (notice) => (state === 'undone' ? notice.is_refused : state === 'answered' && notice.can_retry)
      return mergeNotices(notices.filter((notice) => !isOutdated(notice)))
    } catch {
      return { text, beside_receipt: text, items: [], can_retry: false }
    }
  }

  set notice(value) {
    this.setAttribute('notice', typeof value === 'string' ? value : JSON.stringify(value ?? null))
  }

  connectedCallback() {
    if (Object.hasOwn(this, 'notice')) {
      const notice = this.notice // The page has set it before this script was loaded.
      delete this.notice
      this.notice = notice
    }
    cards.add(this)
    this.#render()
    AmendsTurn.refresh()
  }

  disconnectedCallback() {
    cards.delete(this)
    AmendsTurn.refresh()
  }

  attributeChangedCallback(name, before, now) {
    const isOtherTurn = ['message', 'routes'].includes(name) && before !== now
    if (isOtherTurn) {
      this.#outcome = blank('unknown')
      this.#refused = null
      this.#undoStage = ''
    }
    this.#render()
    AmendsTurn.refresh()
  }

  get #message() {
    return this.getAttribute('message')
  }

  #url(name) {
    const routes = this.getAttribute('routes') ?? import.meta.url.replace(/[^/]*$/, '')
    return `${routes.replace(/\/$/, '')}/${name}`
  }

  get #storageKey() {
    return `${this.#url('undo')} ${this.#message}`
  }

  #accept(outcome) {
    if (outcome.text !== this.#outcome.text) this.#refused = recallRefusal(this.#storageKey, outcome)
    this.#outcome = outcome
    this.#isRetried = false
    this.#render()
    // Asking again changes nothing more, but lets the server's `on_undo` see the end of a slow undo.
    const hasEnded = outcome.state === 'undone' && !isUnsettled(outcome)
    if (hasEnded && this.#undoStage === 'unconfirmed') this.#undo('failed')
  }

  async #undo(stageWithoutAnswer = 'unconfirmed') {
    if (this.#undoStage === 'asking') return
    const message = this.#message
    const key = this.#storageKey
    const before = this.#outcome
    this.#undoStage = 'asking'
    this.#wasClicked = true
    this.#render()
    const outcome = await post(this.#url('undo'), { message }).catch(describeError)
    rememberRefusal(key, before, outcome)
    AmendsTurn.refresh()
    if (message !== this.#message) return
    const isOpen = outcome.state === 'unavailable' || (outcome.state === 'undone' && isUnsettled(outcome))
    this.#undoStage = isOpen ? stageWithoutAnswer : ''
    this.#refused = outcome.refusal && !isOpen ? outcome : null
    if (!this.#refused) this.#outcome = outcome
    this.#render()
    if (outcome.changes.some((change) => ['undone', 'partial'].includes(change.state))) this.#emit('amends-undo', outcome)
  }

  #retry() {
    this.#isRetried = true
    this.#render()
    this.#emit('amends-retry', this.#outcome)
  }

  #emit(name, outcome) {
    const detail = { message: this.#message, outcome }
    this.dispatchEvent(new CustomEvent(name, { detail, bubbles: true, composed: true }))
  }

  #render() {
    const { words } = AmendsTurn
    const { notice } = this
    const outcome = this.#outcome
    const isAsking = this.#undoStage === 'asking'
    const isInDoubt = this.#undoStage === 'failed' || (this.#undoStage === 'unconfirmed' && outcome.state !== 'undone')
    const described = words.describe(this.#refused ?? outcome, notice)
    const text = isAsking ? words.undoing : join(isInDoubt && words.unconfirmed, described)
    // A screen reader would otherwise read out the whole history after each turn.
    const isWatched = this.#wasClicked || this === [...cards].at(-1)
    this.#text.setAttribute('aria-live', isWatched ? 'polite' : 'off')
    if (text !== this.#text.textContent) this.#text.textContent = text // A screen reader repeats every write.

    const isTroubled = ['interrupted', 'failed', 'unavailable'].includes(outcome.state)
    const hasWarning = notice?.beside_receipt && notice.items.some((item) => item.kind !== 'receipt')
    const warns = [isTroubled, hasWarning, isInDoubt, this.#refused, outcome.needs_operator].some(Boolean)
    this.#card.part = join('card', text && (warns ? 'warning' : outcome.state))
    this.#card.className = text ? 'filled' : ''

    const focused = this.shadowRoot.activeElement
    const offersRetry = this.hasAttribute('retry') && (outcome.can_retry || notice?.can_retry)
    this.#retryButton.textContent = words.retry
    this.#retryButton.hidden = !offersRetry || isAsking || this.#isRetried
    // A conflict can end, as when a colleague puts the value back, and only another Undo finds that out.
    this.#undoButton.textContent = this.#refused ? words.undoAgain : words.undo
    this.#undoButton.part.toggle('again', Boolean(this.#refused))
    this.#undoButton.hidden = !outcome.can_undo
    this.#undoButton.setAttribute('aria-disabled', isAsking) // `disabled` would drop the keyboard's focus.
    if (focused?.hidden) this.#text.focus()
  }
}

async function post(url, body) {
  const response = await AmendsTurn.fetch(url, {
    method: 'POST',
    headers: { 'Content-Type': 'application/json' },
    body: JSON.stringify(body),
    signal: AbortSignal.timeout(REQUEST_WITHIN_MS),
  })
  if (!response.ok) throw new Error(`${url} has failed`, { cause: response.status })
  return response.json()
}

// A refusal outlasts a reload of its tab. It names the user's changes, so it is not stored for longer.
function rememberRefusal(key, before, answer) {
  try {
    if (LASTING_REFUSALS.includes(answer.refusal)) sessionStorage.setItem(key, JSON.stringify([before.text, answer]))
    else sessionStorage.removeItem(key)
  } catch {} // The browser may forbid storage.
}

function recallRefusal(key, outcome) {
  try {
    const [textBefore, answer] = JSON.parse(sessionStorage.getItem(key)) ?? []
    return textBefore === outcome.text ? answer : null
  } catch {
    return null
  }
}

function mergeNotices(notices) {
  if (!notices.length) return null
  const joinAll = (name) => join(...new Set(notices.map((notice) => notice[name])))
  return {
    text: joinAll('text'),
    beside_receipt: joinAll('beside_receipt'),
    items: notices.flatMap((notice) => notice.items ?? []),
    can_retry: notices.at(-1).can_retry,
  }
}

function describeError(error) {
  return blank('unavailable', error.cause === 401 ? AmendsTurn.words.loggedOut : AmendsTurn.words.unavailable)
}

function blank(state, text = '') {
  return { state, text, can_undo: false, can_retry: false, refusal: '', needs_operator: false, changes: [] }
}

function isUnsettled({ state, refusal, changes, needs_operator, can_retry, can_undo }) {
  if (needs_operator) return false
  if (can_retry && can_undo) return true // With `chat=True`, a stopped turn is yet to be rolled back.
  const isChanging = changes.some((change) => ['pending', 'unconfirmed'].includes(change.state))
  return isChanging || state === 'unavailable' || ['busy', 'unfinished'].includes(refusal)
}

function join(...texts) {
  return texts.filter(Boolean).join(' ')
}

function create(tag, attributes) {
  const element = document.createElement(tag)
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, value)
  return element
}

if (globalThis.customElements && !customElements.get('amends-turn')) {
  customElements.define('amends-turn', AmendsTurn)
  document.addEventListener('visibilitychange', () => document.hidden || AmendsTurn.refresh())
}
