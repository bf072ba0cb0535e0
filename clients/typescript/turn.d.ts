// The types of `amends/turn`. Packing copies its code from the Python package, whose routes serve the same file.

export interface Outcome {
  state: 'answered' | 'paused' | 'interrupted' | 'failed' | 'undone' | 'unknown' | 'unavailable'
  text: string
  can_undo: boolean
  can_retry: boolean
  refusal: string
  needs_operator: boolean
  changes: { label: string; state: string }[]
}

/** The server's `turn.as_json()`. */
export interface Notice {
  text: string
  beside_receipt: string
  can_retry: boolean
  items: { kind: string; label: string }[]
}

type Word = 'undo' | 'undoAgain' | 'retry' | 'undoing' | 'unavailable' | 'unconfirmed' | 'loggedOut'

export type TurnEvent = CustomEvent<{ message: string; outcome: Outcome }>

/** The attributes and listeners of `<amends-turn>` in JSX. */
export interface TurnProps {
  message: string
  routes?: string
  notice?: Notice | Notice[] | string | null
  retry?: boolean
  ref?: { current: AmendsTurn | null } | ((card: AmendsTurn | null) => void)
  'onamends-undo'?: (event: TurnEvent) => void
  'onamends-retry'?: (event: TurnEvent) => void
}

export class AmendsTurn extends HTMLElement {
  static words: Record<Word, string> & {
    describe(outcome: Outcome, notice: Notice | null): string
  }
  static fetch: (url: string, options: RequestInit) => Promise<Response>
  static refresh(): void
  get notice(): Notice | null
  set notice(value: Notice | Notice[] | string | null | undefined)
}

declare global {
  interface HTMLElementTagNameMap {
    'amends-turn': AmendsTurn
  }
  interface GlobalEventHandlersEventMap {
    'amends-undo': TurnEvent
    'amends-retry': TurnEvent
  }
}

// This imports no type of React, so that the file also compiles in a project without it.
type CommonProps<Elements> = Elements extends { div: infer Props } ? Omit<Props, 'ref'> : unknown

declare module 'react' {
  namespace JSX {
    interface IntrinsicElements {
      'amends-turn': TurnProps & CommonProps<IntrinsicElements>
    }
  }
}
