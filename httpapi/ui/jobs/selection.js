// The bar above the job list: the number of jobs, the selection and the bulk action buttons.

import { element } from "../lib/dom.js";
import { count } from "../lib/format.js";
import { may } from "../lib/identity.js";
import { ACTIONS, bulkAction } from "./bulk.js";

export class Selection {
  #jobs = [];
  #hasMore = false;
  /** True if the selection starts from every job that matches the filters, including those that are not listed. */
  #isEverything = false;
  /** The IDs of the selected jobs or, with #isEverything, of the only ones that are not selected. */
  #ids = new Set();
  #boxes = new Map();

  /** `changed` is called after a bulk action. */
  constructor({ query: listQuery, changed, signal }) {
    const act = async (action) => {
      const { sort: _, ...query } = listQuery(); // The default order is stable while jobs run.
      const jobs = this.#isEverything ? null : this.#selected;
      if (!(await bulkAction(action, { jobs, query, excluded: this.#ids, signal })) || signal.aborted) return;
      this.#select([]);
      this.all.focus({ preventScroll: true });
      changed();
    };
    const button = (label, kind, click) => element("button", { type: "button", class: `small ${kind}`, on: { click } }, label);
    const buttons = ACTIONS.filter(({ role }) => may(role)).map((action) => button(action.verb, action.style ?? "", () => act(action)));
    const toggleAll = () => this.#select(this.all.checked ? this.#jobs : []);
    this.isEnabled = buttons.length > 0;
    this.all = element("input", { type: "checkbox", "aria-label": "Select all listed jobs", on: { change: toggleAll } });
    this.summary = element("span", { role: "status" });
    this.everything = button("Select all that match", "link", () => {
      this.#select([], true);
      buttons[0].focus();
    });
    this.actions = element("div", { class: "actions" }, buttons);
    const all = this.isEnabled && element("label", { class: "press" }, this.all);
    this.root = element("div", { class: "selection" }, all, this.summary, this.everything, this.actions);
  }

  /** Set the listed jobs. Selected jobs that are no longer listed are deselected. */
  show(jobs, hasMore) {
    [this.#jobs, this.#hasMore] = [jobs, hasMore];
    const listed = new Set(jobs.map((job) => job.job_id));
    for (const id of this.#boxes.keys()) if (!listed.has(id)) this.#boxes.delete(id);
    if (!this.#isEverything) this.#ids = this.#ids.intersection(listed);
    this.#draw();
  }

  /** Forget the listed jobs and the selection, when the filters change. */
  reset() {
    this.#jobs = [];
    this.#select([]);
    this.summary.textContent = "Loading jobs…";
  }

  /** Return the checkbox of a job's row, or null if the user's role permits no action. */
  checkbox({ job_id: id, name }) {
    if (!this.isEnabled) return null;
    const change = () => {
      this.#ids[box.checked === this.#isEverything ? "delete" : "add"](id);
      this.#draw();
    };
    const attributes = { type: "checkbox", checked: this.#has(id), "aria-label": `Select ${name}`, "data-key": `select ${id}` };
    const box = element("input", { ...attributes, on: { change } });
    this.#boxes.set(id, box);
    return element("label", { class: "press" }, box);
  }

  #has(id) {
    return this.#ids.has(id) !== this.#isEverything;
  }

  /** The listed jobs that are selected. */
  get #selected() {
    return this.#jobs.filter((job) => this.#has(job.job_id));
  }

  #select(jobs, isEverything = false) {
    [this.#ids, this.#isEverything] = [new Set(jobs.map((job) => job.job_id)), isEverything];
    this.#draw();
  }

  #draw() {
    for (const [id, box] of this.#boxes) box.checked = this.#has(id);
    const [selected, listed, isEverything] = [this.#selected.length, this.#jobs.length, this.#isEverything];
    const hasSelection = selected > 0 || (isEverything && this.#hasMore);
    this.all.checked = selected > 0 && selected === listed;
    this.all.indeterminate = selected > 0 && selected < listed;
    this.actions.hidden = !hasSelection;
    this.everything.hidden = !this.all.checked || !this.#hasMore || isEverything;
    this.root.classList.toggle("selected", hasSelection);
    let text = `${count(listed, "job")}${this.#hasMore ? " so far" : ""}`;
    const exceptions = this.#ids.size ? `, except ${this.#ids.size.toLocaleString("en-GB")}` : "";
    if (hasSelection) text = isEverything ? `All matching jobs selected${exceptions}` : `${count(selected, "job")} selected`;
    if (this.summary.textContent !== text) this.summary.textContent = text; // A screen reader would repeat it.
  }
}
