// Browses, searches and follows the records of a topic.

import { h, patch } from "../dom.js";
import { bytes, content, counted, number, preciseTime, sentence, time } from "../format.js";
import { input, modal, select, toast, valuesOf } from "../forms.js";
import { api, parameters, pause, redraw, remember } from "../page.js";
import { badge, button, card, column, empty, facts, grid, link, loading, numeric } from "../widgets.js";

const PAGE = 50;
const TAIL = 100;
const ORIGINS = [["newest", "Newest"], ["oldest", "Oldest"], ["offset", "Offset"], ["time", "Time"], ["live", "Live tail"]];
const FORMATS = [["auto", "Detect"], ["text", "Text"], "msgpack", ["hex", "Hex"]];

const remaining = (unread) => unread.reduce((sum, [, start, end]) => sum + end - start, 0);
const byTime = (a, b) => a.time - b.time || a.offset - b.offset;

export class Records {
  constructor(name, signal) {
    this.name = name;
    signal.onabort = () => (this.run = null);
    this.start();
    if (parameters().record) this.open(...parameters().record.split("-").map(Number));
  }

  start() {
    this.query = { from: "newest", time: Date.now() - 3_600_000, ...parameters(), name: this.name };
    Object.assign(this, { rows: [], unread: null, ends: [], total: 0, notes: new Set(), earlier: [] });
    this.read();
  }

  /** Fills the page; a live tail then continues. A later run, or `stop`, ends this one. */
  async read() {
    const run = (this.run = Symbol());
    const ask = async (name, values) => {
      const result = await api(name, { ...this.query, ...values });
      if (this.run !== run) throw new Error("cancelled");
      this.error = null;
      for (const note of result.notes) if (this.notes.size < 5) this.notes.add(note);
      return result;
    };
    while (this.run === run) {
      try {
        await this.fill(ask);
        if (!this.isLive) return this.stop();
        this.unread = null;
      } catch (error) {
        if (this.run !== run) return;
        this.error = error;
        if (error.status !== 0 && error.status !== 503) return this.stop();
      }
      redraw();
      await pause(Math.max(500, 2 * this.ends.length));
    }
  }

  async fill(ask) {
    if (!this.unread) {
      const { unread, ends } = await ask("topic/ranges", { after: this.ends });
      Object.assign(this, { unread, ends, pageStart: unread, total: remaining(unread) });
    }
    const sign = this.isLive || this.query.from === "newest" ? -1 : 1;
    let limit = this.isLive ? TAIL : PAGE - this.rows.length;
    while (this.unread.length && limit > 0) {
      const { rows, unread } = await ask("topic/scan", { unread: this.unread, limit: Math.min(limit, PAGE) });
      this.rows = this.isLive
        ? this.rows.toSpliced(TAIL - limit, 0, ...rows).slice(0, TAIL) // each step returns older records
        : [...this.rows, ...rows].sort((a, b) => sign * byTime(a, b));
      this.unread = unread;
      limit -= rows.length;
      redraw();
    }
  }

  get isLive() {
    return this.query.from === "live";
  }

  stop() {
    this.run = null;
    redraw();
  }

  turn(isForward) {
    if (isForward) this.earlier.push(this.pageStart);
    this.pageStart = this.unread = isForward ? this.unread : this.earlier.pop();
    this.rows = [];
    this.read();
  }

  render({ partitionCount }) {
    const opener = (offset, row) => button(number(offset), () => this.open(row.partition, offset), "plain.opener");
    const columns = [
      column("Time", "time", preciseTime, "when"), numeric("Partition", "partition"), numeric("Offset", "offset", opener),
      column("Key", "key", (key) => h("code", content(key)), "short"),
      column("Value", "value", (value, row) => [marks(row), value && h("code", content(value))]),
      column("Format", "value", (value) => value && badge(value.format), "kind"),
    ];
    let body = h(".records", grid(columns, this.rows));
    if (!this.rows.length) {
      if (this.error) body = empty("The records cannot be read", "", "bad");
      else if (this.isLive) body = empty("Waiting for records", "New records appear here.");
      else if (this.run) body = loading();
      else body = empty("No records", this.query.search ? "No examined record contains this text." : "This range is empty.");
    }
    return card(null, this.toolbar(partitionCount), this.progress(),
      h(".notice.bad", { role: "alert" }, this.error && sentence(this.error.message)), body);
  }

  toolbar(partitionCount) {
    const { from, offset, partition, format, search } = this.query;
    const onsubmit = (event) => {
      event.preventDefault();
      const values = valuesOf(event.target);
      remember({ offset: "", ...values, time: values.time && new Date(values.time).getTime() });
      this.start();
      redraw();
    };
    const atOnce = { onchange: (event) => event.target.form.requestSubmit() };
    const local = time(Number(this.query.time)).replace(" ", "T");
    return h("form.toolbar", { onsubmit },
      select("Start", "from", ORIGINS, from, atOnce),
      h(".optional",
        from === "offset" && input("Offset", "offset", { type: "number", min: 0, value: offset, placeholder: 0 }),
        from === "time" && input("Time", "time", { type: "datetime-local", step: 1, value: local })),
      input("Partition", "partition", { type: "number", min: 0, max: partitionCount - 1, value: partition, placeholder: "All" }),
      select("Format", "format", FORMATS, format, atOnce),
      input("Search", "search", { type: "search", value: search, placeholder: "Text in keys, values and headers" }),
      h("button", "Show"));
  }

  progress() {
    const done = this.total - remaining(this.unread ?? []);
    const step = (text, work) => button(text, () => (work(), redraw()), "small");
    let control = null;
    if (this.run) control = step(this.isLive ? "Pause" : "Cancel", () => this.stop());
    else if (this.isLive || !this.unread || (done < this.total && this.rows.length < PAGE)) {
      control = step("Continue", () => this.read());
    } else if (done < this.total) control = step("Next", () => this.turn(true));
    return h(".progress",
      h("span.muted",
        this.isLive ? badge(this.run ? "Live" : "Paused", this.run ? "good" : "") : null,
        counted(this.rows.length, "record"),
        !this.isLive && ` · examined ${number(done)} of ${counted(this.total, "offset")}`,
        [...this.notes].map((note) => ` · ${note}`)),
      h("progress", { max: this.total || 1, value: done, hidden: !this.query.search || this.isLive, "aria-label": "Examined" }),
      h("span", this.earlier.length > 0 && step("Previous", () => this.turn(false))),
      control);
  }

  async open(partition, offset) {
    const body = h(".fields", loading());
    const element = modal(`Partition ${partition}, offset ${offset}`, body, h("footer", button("Close", () => element.close())));
    element.addEventListener("close", () => remember({ record: "" }));
    remember({ record: `${partition}-${offset}` });
    try {
      const unread = [[partition, offset, offset + 1, 1]];
      const { rows } = await api("topic/scan", { name: this.name, format: this.query.format, unread, full: true });
      patch(body, rows.length ? details(rows[0]) : empty("No record", "The log has no record at this offset."));
    } catch (error) {
      patch(body, h(".notice.bad", sentence(error.message)));
    }
  }
}

function marks({ transaction, value }) {
  const tone = { aborted: "bad", unstable: "warn" }[transaction];
  return [tone && badge(transaction, tone), !value && badge("tombstone")];
}

function details(row) {
  const copy = (data) => navigator.clipboard.writeText(data.text).then(() => toast("Copied"));
  const part = (title, data) => h("section",
    h("h3", title, data && [
      badge(data.format), data.schemaId && link(`schema ${data.schemaId}`, "/schemas", { id: data.schemaId }),
      h("small", bytes(data.size)), navigator.clipboard && button("Copy", () => copy(data), "small"),
    ]),
    h(".notice.warn", data?.problem), h("pre", content(data, true)));
  return [
    h("p.muted", marks(row), preciseTime(row.time), row.transaction === "committed" && " · committed transaction"),
    part("Key", row.key),
    part("Value", row.value),
    row.headerCount > 0 && h("section", h("h3", counted(row.headerCount, "header")),
      facts(row.headers.map(([name, value]) => [name, h("code", content(value))]))),
  ];
}
