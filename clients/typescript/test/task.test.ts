import assert from 'node:assert/strict'
import { after, before, beforeEach, test } from 'node:test'
import { type Contract, Objection, Refused, receipt, runTask, type Task, undo, undoHandler } from '../src/index.ts'
import { type Sandbox, startSandbox } from '../src/testing.ts'
import { contracts, shop } from './shop.ts'

let sandbox: Sandbox
before(async () => {
  sandbox = await startSandbox(contracts)
})
after(() => sandbox.stop())
beforeEach(() => shop.reset())

const undone = { name: 'TaskError', code: 'rolled_back', isUndone: true }
const order = (task: Task<'order'>, item: string) => task.call('order', { item }, ({ key }) => shop.order(item, key))

test('a task returns its value once its success is confirmed', async () => {
  const { value, outcome } = await runTask({ contracts }, (task) => order(task, 'pen'))
  assert.deepEqual([outcome, shop.orders.get(value.id)], ['succeeded', 'pen'])
})

test('a finished task is undone once, and only for its own thread', async () => {
  const options = { contracts, thread: 'ada', message: 'first', undo_for: '1h' } as const
  const { workflowId } = await runTask(options, (task) => order(task, 'pen'))
  assert.equal((await undo(workflowId, { thread: 'bob' })).refusal, 'unknown')
  await assert.rejects(undo(workflowId, { thread: undefined as never }), { code: 'invalid' })
  assert.equal((await receipt('first', { thread: 'ada' })).can_undo, true)
  for (const id of [workflowId, 'first']) assert.equal((await undo(id, { thread: 'ada' })).is_undone, true)
  assert.deepEqual(shop.log, ['order pen', 'cancel pen'])
})

test('an older task is undone beside a later one, unless they share a resource', async () => {
  const declared = { order: { ...contracts.order, resources: ['input.item'] } }
  const thread = 'cy'
  for (const [message, item] of Object.entries({ first: 'ink', second: 'pen', third: 'pen' })) {
    await runTask({ contracts: declared, thread, message, undo_for: '1h' }, (task) => order(task, item))
  }
  assert.equal((await undo('first', { thread })).changes[0]?.cause, undefined)
  const refused = await undo('second', { thread, keep_later: true, causes: true })
  assert.match(refused.changes[0]?.cause ?? '', /in common/)
  assert.equal((await undo('first', { thread, keep_later: true })).is_undone, true)
  assert.deepEqual(shop.log, ['order ink', 'order pen', 'order pen', 'cancel ink'])
})

test('an error undoes the task, and is the cause of the TaskError', async () => {
  const cause = new Error('No courier.')
  const failing = runTask({ contracts }, async (task) => {
    await order(task, 'pen')
    throw cause
  })
  await assert.rejects(failing, { ...undone, cause, message: /No courier/ })
  assert.deepEqual(shop.log, ['order pen', 'cancel pen'])
})

test('what support has cancelled is cancelled again only with `guards: false`', async () => {
  for (const guards of [undefined, false]) {
    const failing = runTask({ contracts: { order: { ...contracts.order, guards } } }, async (task) => {
      shop.orders.delete((await order(task, 'pen')).id)
      throw new Error('No courier.')
    })
    await assert.rejects(failing, undone)
  }
  assert.deepEqual(shop.log, ['order pen', 'order pen', 'cancel undefined'])
})

test('a failure that the program swallows still fails the task', async () => {
  const swallowing = runTask({ contracts }, async (task) => {
    await order(task, 'pen')
    await assert.rejects(order(task, 'sold out'), Refused)
  })
  await assert.rejects(swallowing, undone)
  assert.deepEqual(shop.items(), [])
})

for (const [tool, isUndone, left] of [
  ['order', true, []],
  ['orderBlindly', false, ['pen']],
] as const) {
  test(`a lost answer of ${tool} is probed or left to an operator`, async () => {
    const failing = runTask({ contracts }, (task) =>
      task.call(tool, { item: 'pen' }, ({ key }) => {
        shop.order('pen', key)
        throw new Error('Timed out.')
      }),
    )
    await assert.rejects(failing, { code: 'rolled_back', isUndone })
    assert.deepEqual(shop.items(), left)
  })
}

test('a refused call is retried as often as `retries` says', async () => {
  const items = ['sold out', 'sold out', 'pen']
  await runTask({ contracts, retries: 2 }, (task) => task.call('order', {}, () => shop.order(items.shift() ?? '')))
  assert.deepEqual(shop.log, ['order pen'])
})

test('a call that was not awaited still belongs to its task', async () => {
  const slowly = async () => {
    await new Promise((resolve) => setTimeout(resolve, 300))
    return shop.order('pen')
  }
  const { value: task } = await runTask({ contracts }, (task) => {
    void task.call('order', {}, slowly)
    return task
  })
  await assert.rejects(order(task, 'ink'), /its task has ended/)
  assert.deepEqual(shop.log, ['order pen'])
})

test('unusual values are recorded, and a tool may change its input', async () => {
  const input = { item: '😀'.slice(0, 1), count: 2n ** 70n, at: new Date(0) }
  await runTask({ contracts }, (task) =>
    task.call('order', input, () => shop.order(Object.assign(input, { item: 'pen' }).item)),
  )
  assert.deepEqual(shop.items(), ['pen'])
})

test('inputs that JSON would empty are told apart or refused', async () => {
  const send = (task: Task<'order'>, items: object) => task.call('order', { items }, () => shop.order('pen'))
  await runTask({ contracts }, (task) => Promise.all(['a', 'b'].map((item) => send(task, new Set([item])))))
  const swallowing = runTask({ contracts }, (task) => send(task, new Blob(['a'])).catch(() => {}))
  await assert.rejects(swallowing, { ...undone, message: /items is a Blob/ })
  assert.deepEqual(shop.items(), ['pen', 'pen'])
})

for (const failure of [
  new Response('', { status: 429 }),
  new Error('Busy.'),
  { data: null, error: new Error('Busy.') },
]) {
  test(`a tool that returns a failed ${failure.constructor.name} has not succeeded`, async () => {
    await assert.rejects(
      runTask({ contracts }, (task) => task.call('order', {}, () => failure)),
      undone,
    )
  })
}

test('a call that no operator has approved pauses its task', async () => {
  const approved = { order: { ...contracts.order, approval: true } }
  await assert.rejects(
    runTask({ contracts: approved }, (task) => order(task, 'pen')),
    { code: 'paused' },
  )
  assert.deepEqual(shop.log, [])
})

test('a result that is too large stops the task, and its effect is not lost', async () => {
  const large = runTask({ contracts }, (task) =>
    task.call('order', {}, ({ key }) => ({ ...shop.order('pen', key), text: 'x'.repeat(3e6) })),
  )
  await assert.rejects(large, { ...undone, message: /2000000 bytes/ })
  assert.deepEqual(shop.items(), [])
})

test('each pause can be answered only once', async () => {
  const step = (item: string, resume?: string) =>
    runTask({ contracts, resume }, async (task) => {
      await order(task, item)
      task.pause('The customer must confirm.')
    })
  const first = await step('pen')
  const second = await step('ink', first.state)
  await assert.rejects(step('pad', first.state), { code: 'rejected' })
  const last = await runTask({ contracts, resume: second.state }, () => {})
  assert.deepEqual([last.outcome, last.workflowId, shop.items()], ['succeeded', first.workflowId, ['pen', 'ink']])
})

test('a duplicate without a message id is stopped, and must not be sent again', async () => {
  const thread = crypto.randomUUID()
  await runTask({ contracts, thread }, async (task) => {
    await order(task, 'pen')
    const duplicate = runTask({ contracts, thread }, (other) => order(other, 'pen'))
    await assert.rejects(duplicate, { code: 'earlier_task_open', retrySafe: false })
  })
  assert.deepEqual(shop.log, ['order pen'])
})

test('a wrong contract, option or token is refused before anything runs', async () => {
  const body = () => assert.fail('The task ran.')
  const wrong = { order: { effect: 'compensable', undo: { run() {}, python: 'os:remove' } } as unknown as Contract }
  await assert.rejects(runTask({ contracts: wrong }, body), { code: 'invalid', message: /names Python code/ })
  await assert.rejects(runTask({ contracts, lease: 'soon' }, body), { code: 'invalid', message: /lease/ })
  const gateway = { url: sandbox.url, token: 'wrong' }
  await assert.rejects(runTask({ contracts, gateway }, body), { code: 'unauthorized' })
})

test('the undo route needs its token, and reports only what is certain', async (context) => {
  context.mock.method(console, 'error', () => {})
  const undo = (run: () => unknown): Contract => ({ effect: 'compensable', undo: { arguments: {}, run } })
  const handlers = {
    works: undo(() => shop.log.push('undone')),
    refuses: undo(() => Promise.reject(new Refused('Busy.'))),
    throws: undo(() => Promise.reject(new Error('The secret is 42.'))),
    fetches: undo(() => new Response('', { status: 429 })),
    breaks: undo(() => Promise.reject(new TypeError('fetch failed', { cause: { code: 'ECONNRESET' } }))),
    returns: undo(() => ({ data: null, error: 'busy' })),
    forgets: { effect: 'compensable', verify: () => undefined as never } satisfies Contract,
  }
  async function send(tool: string, { role = 'undo', sent = 'token', expected = 'token' } = {}) {
    const request = {
      method: 'POST',
      headers: { authorization: `Bearer ${sent}` },
      body: JSON.stringify({ role, tool }),
    }
    const response = await undoHandler(handlers, expected)(new Request('http://localhost', request))
    return `${response.status} ${await response.text()}`
  }
  assert.match(await send('works', { sent: 'wrong' }), /^401/)
  assert.match(await send('works', { sent: '', expected: '' }), /^401/)
  assert.deepEqual(shop.log, [])
  assert.equal(await send('works'), '200 {"result":"undone"}')
  for (const tool of ['refuses', 'constructor']) assert.equal(await send(tool), '422 {"result":"refused"}')
  for (const tool of ['throws', 'returns']) assert.equal(await send(tool), '424 {"result":"unknown"}')
  for (const tool of ['fetches', 'breaks']) assert.equal(await send(tool), '503 {"result":"unknown"}')
  assert.equal(await send('forgets', { role: 'verify' }), '424 {"result":"unknown"}')
})

for (const [name, wrong] of [
  ['probe', { probe: { run: contracts.order.probe } }],
  ['undo.run', { undo: { arguments: {} } }],
] as const) {
  test(`a task does not start unless its contract's ${name} is a function`, async () => {
    const order = { ...contracts.order, ...wrong } as never
    const starting = runTask({ contracts: { order } }, () => assert.fail('The task has started.'))
    await assert.rejects(starting, { code: 'invalid', message: `order.${name} must be a function.` })
  })
}

test("a program's equal calls all run, and a model's repeat is reported", async () => {
  const ended = await runTask({ contracts }, async (task) => {
    await Promise.all([order(task, 'pen'), order(task, 'pen')])
    await task.call('order', { a: 1, b: 2 }, () => shop.order('pad'))
    await task.call('order', { b: 2, a: 1 }, () => shop.order('pad'))
    for (const id of ['1', '2']) await task.call('order', {}, () => shop.order('ink'), { id })
  })
  assert.deepEqual([shop.items(), ended.notRepeated], [['pen', 'pen', 'pad', 'pad', 'ink'], ['order']])
})

test("a program's retry keeps its key, and a resumed program repeats nothing", async () => {
  const keyed = { order: { ...contracts.order, idempotency: 'key' as const } }
  const keys: string[] = []
  const send = (task: Task<'order'>, answer: () => unknown = () => ({ id: 'a' })) =>
    task.call('order', {}, ({ key }) => keys.push(key) && answer())
  const { state } = await runTask({ contracts: keyed }, async (task) => {
    await send(task)
    await assert.rejects(send(task, () => Promise.reject(new Error('Timed out.'))))
    await send(task, () => ({ status: 'failed' }))
    await send(task)
    task.pause()
  })
  await runTask({ contracts: keyed, resume: state }, (task) => send(task).then(() => send(task)))
  assert.equal(keys.map((key) => keys.indexOf(key)).join(), '0,1,1,1')
})

test("an undo gets the call's own input, and a default or nothing for an absent field", async () => {
  const seen: unknown[] = []
  const run = (values: unknown) => seen.push(values)
  const values = { id: 'output.id', all: 'input', note: "not_null(input.note, '')", tip: 'input.tip' }
  const undo = { arguments: values, optional_arguments: ['input.tip'], run }
  const all = Object.assign(contracts, { noted: { effect: 'compensable', undo } satisfies Contract })
  const failing = runTask({ contracts: all }, async (task) => {
    for (const id of ['a', 'b']) await task.call('noted', { item: 'pen' }, () => ({ id }))
    throw new Error('No courier.')
  })
  await assert.rejects(failing, undone)
  assert.deepEqual(seen[0], { id: 'b', all: { item: 'pen' }, note: '' })
})

test("a cyclic result is recorded without its client's credentials, and a subclass of Refused is a refusal", async () => {
  class SoldOut extends Refused {
    override name = 'SoldOut'
  }
  const response = { ...shop.order('pen'), config: { token: 'secret' }, self: {} }
  response.self = response
  const failing = runTask({ contracts }, async (task) => {
    assert.equal(await task.call('orderBlindly', {}, () => response, { id: '1' }), response)
    assert.deepEqual(await task.call('orderBlindly', {}, () => response, { id: '2' }), { id: response.id })
    await task.call('orderBlindly', { item: 'ink' }, () => Promise.reject(new SoldOut('None left.')))
  })
  await assert.rejects(failing, { ...undone, message: /None left/ })
})

test('a new message of a chat reports the pause that it has ended, and the calls that failed', async () => {
  const options = { contracts, chat: true, thread: crypto.randomUUID() }
  const paused = await runTask(options, (task) => order(task, 'pen').then(() => task.pause()))
  const next = await runTask(options, (task) => order(task, 'sold out').catch(() => {}))
  assert.deepEqual([next.discardedPause, next.failed, shop.items()], [paused.workflowId, ['order'], ['pen']])
})

test('a kept chat continues after an error, and is undone after an objection', async () => {
  const options = { contracts, chat: 'keep' as const, thread: crypto.randomUUID() }
  const failing = (item: string, error: Error) =>
    runTask(options, (task) => order(task, item).then(() => Promise.reject(error)))
  const noticeItems = [{ kind: 'kept', tool: 'order', label: 'order' }]
  await assert.rejects(failing('pen', new Error('The model is down.')), { code: 'interrupted', noticeItems })
  await runTask(options, (task) => order(task, 'pen'))
  await assert.rejects(failing('ink', new Objection('It is too dear.')), undone)
  assert.deepEqual(shop.items(), ['pen'])
})

test('an unknown required tool is refused, and a missing undo is warned of', async (context) => {
  const warn = context.mock.method(console, 'warn', () => {})
  const starting = runTask({ contracts: { pay: { effect: 'compensable' } }, requires: ['pai'] }, () => {})
  await assert.rejects(starting, { code: 'invalid', message: /pai/ })
  assert.match(warn.mock.calls[0]?.arguments[0], /pay is compensable but has no undo/)
})

test('an aborted task is undone although its code hangs', async () => {
  const stopper = new AbortController()
  const hanging = runTask({ contracts, lease: '5s', signal: stopper.signal }, async (task) => {
    await order(task, 'pen')
    stopper.abort()
    await new Promise(() => {})
  })
  await assert.rejects(hanging, undone)
  assert.deepEqual(shop.items(), [])
})
