// The runs of an open group on the Dead runs page.

import { element, keepFocus } from "../lib/dom.js";
import { jobUrl, runUrl } from "../lib/urls.js";
import { LIST_LIMIT_MAX, read, runPath, write } from "../lib/api.js";
import { may } from "../lib/identity.js";
import { count, formatTime, timeElement } from "../lib/format.js";
import { toast, withAction } from "./dialogs.js";
import { redrive } from "./run_actions.js";
import { reasonOf } from "./run_table.js";
import { failed, loading } from "./view.js";

const RUNS_PAGE = 10;

export class GroupRuns {
  root = element("div", { class: "place" }, loading("the runs"));
  #limit = RUNS_PAGE;
  #latestRequest = 0;
  #version = null;

  /** `scope` is the API's filter for the group's runs. `onChange` is awaited after an action on one. */
  constructor(scope, signal, onChange) {
    Object.assign(this, { scope, signal, onChange });
  }

  /** Read the runs again if they have changed: a death moves `last_at`, and any other change lowers `count`. */
  update(group, asOf) {
    const version = JSON.stringify(group);
    if (version !== this.#version) this.#load(group, asOf);
    this.#version = version;
  }

  async #load(group, asOf) {
    const [requestId, runs] = [++this.#latestRequest, []];
    try {
      let cursor = null;
      do {
        const query = { ...this.scope, limit: this.#limit - runs.length, cursor };
        const { body } = await read("/v1/dead-runs", { query, signal: this.signal });
        if (requestId !== this.#latestRequest) return;
        runs.push(...body.items);
        cursor = body.next_cursor;
      } while (cursor && runs.length < Math.min(this.#limit, group.count));
      const list = element("ul", {}, runs.map((run) => this.#item(run, group, asOf)));
      const footer = cursor && runs.length < group.count ? [this.#footer(runs.length, group, asOf)] : [];
      keepFocus(this.root, () => this.root.replaceChildren(list, ...footer));
    } catch (problem) {
      if (requestId !== this.#latestRequest || this.signal.aborted) return;
      this.#version = null; // The next update tries again.
      failed(this.root, problem, () => this.#load(group, asOf));
    }
  }

  #footer(shown, group, asOf) {
    const attributes = { type: "button", class: "small", "data-key": `more ${JSON.stringify(this.scope)}` };
    const more = withAction(element("button", attributes, "Show more runs"), () => {
      this.#limit = Math.min(this.#limit * 5, LIST_LIMIT_MAX);
      return this.#load(group, asOf);
    });
    return element("p", { class: "soft" }, `The latest ${shown} of ${count(group.count, "run")}. `, this.#limit < LIST_LIMIT_MAX && more);
  }

  #item(run, group, asOf) {
    const jobName = run.job_name ?? "a deleted job";
    const subject = `the run of ${jobName} due ${formatTime(run.due_at)}`;
    const button = (verb, act) => {
      const attributes = { type: "button", class: "small", "aria-label": `${verb} ${subject}`, "data-key": `${verb} ${run.run_id}` };
      return withAction(element("button", attributes, verb), act);
    };
    const dismiss = async () => {
      await write("POST", runPath(run.run_id, ":dismiss"), { as_of: asOf });
      toast("Run dismissed.");
      await this.onChange();
    };
    const buttons = [!group.job_deleted && button("Redrive", () => redrive(run, subject, this.onChange)), button("Dismiss", dismiss)];
    return element(
      "li",
      {},
      element("a", { href: runUrl(run.run_id), "data-key": run.run_id }, timeElement(run.finished_at ?? run.due_at)),
      group.jobs > 1 && element("a", { href: jobUrl(run.job_id), class: "job-name", "data-key": `job of ${run.run_id}` }, jobName),
      element("span", { class: "soft" }, run.kind === "node" && `on ${run.node}: `, reasonOf(run)),
      may("operator") && element("span", { class: "actions" }, buttons),
    );
  }
}
