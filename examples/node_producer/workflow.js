// The producer's side of the protocol, as docs/reference/wire-format.md describes it.
import { randomUUID } from "node:crypto";
import { digest, encode, json } from "./wire.js";

const AGENT_ID = "node-producer";
const ANSWER_WITHIN_MS = 30_000;
const OUTPUT_BYTES_MAX = 900 * 1024;
const ARGUMENTS_BYTES_MAX = 4096;

/** Thrown by a tool if the service definitely did nothing. Any other error leaves the outcome unknown. */
export class Refused extends Error {}
/** Another run has this workflow id. Nothing was called. */
export class AlreadyExists extends Error {}
/** The workflow has been rolled back or has ended. */
export class NotRunning extends Error {}
/** No processor answered in time. The events in the ledger decide the outcome. */
export class Unconfirmed extends Error {}

/** Runs `body` as a workflow, with heartbeats. If `body` throws or the process dies, its calls are undone. */
export async function runWorkflow(ledger, id, body, { leaseMs = 30_000 } = {}) {
  const workflow = await Workflow.start(ledger, id, { leaseMs });
  const warn = (error) => console.error(`an event of ${id} was not written: ${error.message}`);
  const heartbeats = setInterval(() => workflow.report("HEARTBEAT").catch(warn), leaseMs / 3);
  try {
    let result;
    try {
      result = await body(workflow);
    } catch (error) {
      await workflow.report("FAILED", { error: failure(error) }).catch(warn); // If this fails, the lease expires.
      throw error;
    }
    await workflow.succeed();
    return result;
  } finally {
    clearInterval(heartbeats);
    workflow.close();
  }
}

export class Workflow {
  #ledger;
  #follower;

  /** `run` is `{ id, offset, scope }`. It is plain JSON, so another process can continue with it. */
  constructor(ledger, run, follower) {
    this.#ledger = ledger;
    this.#follower = follower;
    this.run = run;
  }

  /** Starts a workflow. A repeated start with the same `scope` finds its own run again. */
  static async start(ledger, id, { leaseMs, scope = randomUUID() }) {
    if (typeof id !== "string" || !id || id.includes("\0") || Buffer.byteLength(id) > 512) {
      throw new TypeError(`a workflow id must be a string of 1 to 512 bytes without NUL, not ${JSON.stringify(id)}`);
    }
    const attributes = { on_existing: "refuse", scope: `${digest(scope)}+salt` };
    const follower = await ledger.follow(id);
    try {
      const started = { workflow_id: id, epoch: 0, status: "STARTED", agent_id: AGENT_ID, lease_ms: leaseMs };
      const offset = await ledger.write("WorkflowEvent", { ...started, attributes });
      const status = await follower.waitFor((seen) => seen.answers_offset >= offset, ANSWER_WITHIN_MS);
      if (!status) throw new Unconfirmed(`no processor confirmed the start of ${id}; nothing was called`);
      if (status.scope !== attributes.scope) throw new AlreadyExists(`${id} already exists and is ${status.phase}`);
      return new Workflow(ledger, { id, offset: status.workflow_offset, scope: status.scope }, follower);
    } catch (error) {
      follower.stop();
      throw error;
    }
  }

  /** Continues a run that another process started. */
  static async join(ledger, run) {
    return new Workflow(ledger, run, await ledger.follow(run.id));
  }

  /** Calls `tool` as a step. Repeat `callId` only to retry the same call. */
  async call(tool, callId, input) {
    const { contract } = tool;
    const { id, offset, scope } = this.run;
    const attempt = randomUUID();
    // A step is at most one effect, so retries share a step only if the service is idempotent.
    const separate = contract.call.idempotency === "neither" ? attempt : "";
    const stepId = digest("step", id, String(offset), `${contract.tool_name}:${callId}`, "0", separate, scope);
    const step = { step_id: stepId, attempt, tool_name: contract.tool_name, call_id: callId };
    const record = (status, fields) =>
      this.#write("StepEvent", status, { ...step, side_effect_classification: contract.effect, ...fields });
    const intent = {
      contract: encode("Contract", contract),
      input_payload: json(input),
      call_digest: digest(contract.tool_name, json(input)),
      undo_arguments: undoArguments(contract, { input }),
      attributes: { fence: "strict" },
    };

    const leaseMs = contract.call.lease_ms;
    const began = performance.now();
    const signal = AbortSignal.timeout(leaseMs);
    try {
      const startedOffset = await record("STARTED", intent);
      const status = await this.#waitFor((seen) => seen.folded_to >= startedOffset, leaseMs / 2);
      if (status && (status.phase !== "RUNNING" || status.epoch !== 0)) {
        throw new NotRunning(`${id} is ${status.phase}; ${contract.tool_name} was not called`);
      }
      if (!status || performance.now() - began >= leaseMs / 2) {
        throw new Unconfirmed(`no processor confirmed the step in time; ${contract.tool_name} was not called`);
      }
    } catch (error) {
      await record("NOT_EXECUTED", { error: failure(error) }).catch(() => {}); // If this fails, the step is probed.
      throw error;
    }

    let output;
    try {
      output = await tool.send(input, { key: `amends-do-${digest("do", stepId)}`, signal });
    } catch (error) {
      await record(error instanceof Refused ? "FAILED" : "UNKNOWN", { error: failure(error) });
      throw error;
    }
    await record("SUCCEEDED", {
      output_payload: jsonWithin(output, OUTPUT_BYTES_MAX),
      undo_arguments: undoArguments(contract, { input, output }),
    });
    return output;
  }

  /** Reports success, and returns once the processor has confirmed it. */
  async succeed() {
    await this.report("SUCCEEDED");
    const status = await this.#waitFor((seen) => !["RUNNING", "FINISHING"].includes(seen.phase), ANSWER_WITHIN_MS);
    if (!status) throw new Unconfirmed(`the success of ${this.run.id} is in the ledger, but not confirmed yet`);
    if (status.phase !== "SUCCEEDED") throw new NotRunning(`${this.run.id} is ${status.phase}: ${status.story}`);
  }

  /** Writes HEARTBEAT, SUCCEEDED or FAILED without waiting for the processor. */
  report(status, fields) {
    return this.#write("WorkflowEvent", status, fields);
  }

  close() {
    this.#follower?.stop();
  }

  #write(name, status, fields) {
    const common = { workflow_id: this.run.id, workflow_offset: this.run.offset, epoch: 0, agent_id: AGENT_ID };
    return this.#ledger.write(name, { ...common, status, ...fields });
  }

  #waitFor(matches, withinMs) {
    return this.#follower.waitFor((seen) => seen.workflow_offset === this.run.offset && matches(seen), withinMs);
  }
}

/** Returns the undo's arguments, or null while one is missing. Of JMESPath, it supports only paths such as a.b.c. */
function undoArguments(contract, step) {
  if (!contract.undo) return null;
  const find = (path) => path.split(".").reduce((value, name) => value?.[name], step);
  const entries = Object.entries(contract.undo.arguments ?? {}).map(([name, path]) => [name, find(path)]);
  if (entries.some(([, value]) => value == null)) return null;
  return jsonWithin(Object.fromEntries(entries), ARGUMENTS_BYTES_MAX);
}

function jsonWithin(value, bytesMax) {
  const bytes = json(value);
  return bytes.length <= bytesMax ? bytes : null;
}

function failure(error) {
  return { type: error?.constructor?.name ?? "Error", message: String(error?.message ?? error).slice(0, 500) };
}
