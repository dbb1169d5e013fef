// Shows the JSON of `muster status`. Machines have written much of it, so it only ever becomes text nodes.

const EVERY_MS = 2000;
const TONES = new Map([
  ["ready", "good"], ["degraded", "bad"], ["failed", "bad"], ["silent", "bad"], ["waiting", "wait"], ["unseen", "idle"],
  ["removed", "idle"],
]);
const SEVERITY_TONES = new Map([["blocking", "bad"], ["warning", "wait"], ["progress", "busy"], ["info", "idle"]]);
const COLUMNS = ["Name", "State", "Role", "Address", "CPU load", "Memory available", "Disk free", "Kata", "GPU"];
// The colour of a stage, what it means, and its stages. All others count as the start of the system.
const GROUPS = [
  ["netboot", "network boot", ["dhcp", "boot-file"]],
  ["start", "kernel and OS", []],
  ["admission", "admission", ["admitted"]],
  ["install", "install", ["claim", "choose", "wipe", "partition", "write", "verify", "esp", "seed", "bootentry", "mark", "reboot"]],
  ["prepare", "Kata and k3s", ["kata", "k3s"]],
  ["join", "joining", ["joined", "ready"]],
];
// The end of the time line is the first of these that the longest boot fits in.
const AXES_S = [4, 8, 20, 40, 60, 120, 240, 480, 720, 1200];
const LONG_MS = 600000;
const KINDS = new Map([
  ["init", "creating the cluster"], ["join", "joining"], ["replace", "reinstalling"], ["remove", "removing"], ["upgrade", "upgrading"],
  ["system", "updating"],
]);

// The machines whose details are shown.
const opened = new Set();
let last;

// `el("p.dim", "text")`. Children that are null or false are left out.
function el(what, ...children) {
  const [tag, ...classes] = what.split(".");
  const element = document.createElement(tag);
  if (classes.length) element.classList.add(...classes);
  element.append(...children.flat(Infinity).filter((child) => child != null && child !== false));
  return element;
}

function set(element, attributes) {
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, value);
  return element;
}

// Changes only what differs, so that focus and selected text stay.
function patch(old, fresh) {
  const wanted = [...fresh.childNodes];
  while (old.childNodes.length > wanted.length) old.lastChild.remove();
  wanted.forEach((node, at) => {
    const there = old.childNodes[at];
    if (!there) old.append(node);
    else if (!there.cloneNode().isEqualNode(node.cloneNode())) there.replaceWith(node);
    else patch(there, node);
  });
}

const show = (id, ...children) => patch(document.getElementById(id), el("div", children));
const pill = (tone, text) => el(`span.pill.${tone}`, text);
const tone = (state) => TONES.get(state) ?? "busy";
const heading = (text) => set(el("th", text), { scope: "row" });
const tableHead = (columns) => el("thead", el("tr", columns.map((column) => set(el("th", column), { scope: "col" }))));
const table = (columns, rows) => el("table", tableHead(columns), el("tbody", rows));

function span(ms) {
  const s = Math.max(ms, 0) / 1000;
  if (s < 1) return `${Math.round(s * 1000)} ms`;
  if (s < 120) return `${+s.toFixed(s < 10 ? 1 : 0)} s`;
  if (s < 7200) return `${Math.round(s / 60)} min`;
  return s < 172800 ? `${Math.round(s / 3600)} h` : `${Math.round(s / 86400)} days`;
}

const ago = (now, then) => (now - then < 10000 ? "just now" : `${span(now - then)} ago`);

// The page has no rules about health: it shows the conditions that it gets, in their order.
function renderCondition({ code, severity, message, hint }) {
  return el(`div.notice.${SEVERITY_TONES.get(severity) ?? "wait"}`,
    el("p", message, code && [" ", el("span.code.mono.dim", code)]), hint && nextStep(hint));
}

function nextStep(hint) {
  const isCommand = /^muster [a-z]+( [\w@.:/=-]+){0,4}$/.test(hint);
  return el("p.next", el("span.dim", "Next: "), isCommand ? el("code", hint) : hint);
}

// A planned change or a removal takes the place of the state. "waiting" and "failed" need the operator.
function withActivity(machine) {
  const { activity, state } = machine;
  return !activity || ["waiting", "failed"].includes(state) ? machine : { ...machine, state: activity.name };
}

// What the machine is doing, and its conditions. A healthy machine has neither.
function renderNotes({ activity, step, conditions }) {
  const progress = step?.total > 0 && set(el("progress"), { max: step.total, value: step.done, "aria-label": step.step });
  return [
    activity?.steps > 0 && el("p", `step ${activity.step} of ${activity.steps}: ${activity.doing}`),
    step && el("p", step.step, progress),
    ...conditions.map(renderCondition),
  ].filter(Boolean);
}

// A cell with a value, the whole that it is part of, and a bar for its share. `limits` say where the bar warns.
function renderUsage(value, whole, limits, format, formatWhole = format) {
  if (value == null) return el("td.dim", "unknown");
  if (!whole) return el("td", format(value));
  const bar = set(el("meter"), { value: value / whole, ...limits, "aria-hidden": true });
  return el("td", format(value), el("span.dim", ` of ${formatWhole(whole)}`), bar);
}

function renderCells({ state, role, address, usage, versions, gpu }) {
  const space = (free, whole) => renderUsage(free, whole, { low: 0.1, optimum: 1 }, size);
  const optional = (kind, text) => (text ? el(kind, text) : el("td.dim.none", "-"));
  const cells = [
    el("td.state", pill(tone(state), state)), el("td", role), optional("td.mono.dim", address),
    renderUsage(usage.load, usage.cpus, { high: 0.9, optimum: 0 }, (load) => load.toFixed(2), (cpus) => (cpus === 1 ? "1 CPU" : `${cpus} CPUs`)),
    space(usage.memory_available_bytes, usage.memory_bytes), space(usage.disk_free_bytes, usage.disk_bytes),
    optional("td.mono", versions.kata), optional("td.gpu", gpu),
  ];
  // A phone has no room for the table's head, so each cell carries its label.
  return cells.map((cell, at) => set(cell, { "data-label": COLUMNS[at + 1] }));
}

function details(machine, now) {
  const facts = [
    ["last seen", machine.last_seen_unix_ms ? ago(now, machine.last_seen_unix_ms) : "never"],
    ["key", machine.key],
    ["MAC", machine.macs.join(", ")],
    ["no Wake-on-LAN", machine.cannot_wake],
    ["architecture", machine.architecture],
    ["model", machine.model],
    ["class", machine.class.declared],
    ["install order", machine.order && `${machine.order.number} (${machine.order.state}), disk ${machine.order.disk}`],
    ["taints", machine.taints.join(", ")],
    ["last boot", lastBoot(machine)?.stages.map((stage) => `${stage.step} ${span(stage.ms)}`).join(" · ")],
    ["stand-ins", machine.stand_ins.join("; ")],
  ];
  return el("dl", facts.filter(([, value]) => value).map(([name, value]) => [el("dt", name), el("dd", value)]));
}

function machines(status, now) {
  const groups = status.machines.map((machine) => {
    const isOpen = opened.has(machine.name);
    const button = set(el("button", machine.name), { "data-name": machine.name, "aria-expanded": isOpen });
    const notes = [...renderNotes(machine), ...(isOpen ? [details(machine, now)] : [])];
    return el("tbody", el("tr", heading(button), renderCells(machine)),
      notes.length > 0 && el("tr.notes", set(el("td", notes), { colspan: COLUMNS.length })));
  });
  return el("table", tableHead(COLUMNS), groups);
}

function changes({ machines, cluster, source }) {
  if (source === "lan") return el("p.dim", "Only the provisioner knows this.");
  const step = (when, what) => el("li", el("span.dim", when), el("div", what));
  const now = machines.filter((machine) => machine.change).map(({ name, change, activity }) =>
    el("div", el("h3", `${name}: ${activity?.name ?? KINDS.get(change.kind) ?? change.kind}`),
      el("ol.steps", step("now", activity?.doing ?? change.why), (change.next ?? []).map((what, at) => step(at ? "" : "then", what)))));
  const others = machines.filter((machine) => !machine.change && machine.state !== "removed");
  const those = (text, is) => {
    const names = others.filter(is).map((machine) => machine.name);
    return names.length > 0 && el("div", el("h3", text), el("p", names.join(", ")));
  };
  const all = [
    ...now,
    those("Being installed", (machine) => machine.state === "installing"),
    those("Waiting for you", (machine) => machine.state === "waiting"),
    those("Still to join", (machine) => ["installed", "joining"].includes(machine.state)),
    those("OS update pending", (machine) => cluster.rollout.left.includes(machine.name)),
    those(`Not yet on k3s ${cluster.k3s}`, (machine) => machine.versions.k3s && machine.versions.k3s !== cluster.k3s),
  ].filter(Boolean);
  return all.length ? all : el("p.dim", "No changes are in progress or pending.");
}

function etcd({ etcd, machines }) {
  if (!etcd.members.length) return el("p.dim", "No server has reported the etcd members.");
  const rows = etcd.members.map((member) => {
    // k3s names a member after its node, and adds eight digits.
    const machine = machines.find(({ name }) => member.name.replace(/-[0-9a-f]{8}$/, "") === name);
    const part = member.learner ? "learner" : member.name === etcd.leader ? "leader" : "voter";
    return el("tr", heading(member.name), el("td", part), el("td", machine && pill(tone(machine.state), machine.state)));
  });
  const voters = etcd.members.filter((member) => !member.learner).length;
  return [
    el("div.scroll", table(["Member", "Role", "Machine"], rows)),
    el("p.dim", `Quorum needs ${Math.floor(voters / 2) + 1} of ${voters}.`, !etcd.leader && " There is no leader."),
  ];
}

// `place` says where a moment is on the time line. Long waits take no room there, or they would hide all other stages.
function lastBoot({ stages: all }) {
  if (!all.length) return null;
  const stages = all.filter((stage) => stage.boot === all.at(-1).boot);
  const moments = stages.flatMap((stage) => [stage.at_unix_ms, stage.at_unix_ms + stage.ms]).sort((a, b) => a - b);
  const place = new Map([[moments[0], 0]]);
  moments.slice(1).forEach((moment, at) => {
    const ms = moment - moments[at];
    place.set(moment, place.get(moments[at]) + (ms > LONG_MS ? 0 : ms));
  });
  const end = moments.at(-1);
  return { stages, place, end, ms: place.get(end), cut: end - moments[0] - place.get(end) };
}

function boots(status, now) {
  const all = status.machines.map((machine) => [machine.name, lastBoot(machine)]).filter(([, boot]) => boot);
  if (!all.length) return el("p.dim", status.source === "lan" ? "Only the provisioner knows this." : "No machine has booted yet.");
  const longest = Math.max(...all.map(([, boot]) => boot.ms));
  const axis = AXES_S.map((s) => s * 1000).find((ms) => ms >= longest) ?? longest;
  const percent = (ms) => `${(100 * ms) / axis}%`;
  const said = (stage) => `${stage.step} ${span(stage.ms)}`;
  const rows = all.map(([name, { stages, place, end, ms, cut }]) => {
    // Stages can overlap, so the short ones lie on top.
    const bars = [...stages].sort((a, b) => b.ms - a.ms).map((stage) => {
      const [group] = GROUPS.find(([, , steps]) => steps.includes(stage.step)) ?? ["start"];
      const [from, to] = [place.get(stage.at_unix_ms), place.get(stage.at_unix_ms + stage.ms)];
      const bar = set(el(`span.bar.${group}`), { title: said(stage) });
      Object.assign(bar.style, { left: percent(from), width: percent(to - from) });
      return bar;
    });
    const track = set(el("div.track", bars), { role: "img", "aria-label": stages.map(said).join(", ") });
    return el("div.boot", el("span", name), track,
      el("span", span(ms), el("span.dim", cut > 0 && ` + ${span(cut)}*`, ` · ${ago(now, end)}`)));
  });
  const ticks = [0, 1, 2, 3, 4].map((quarter) => el("span", quarter ? span((axis * quarter) / 4) : "0"));
  return [
    rows,
    el("div.boot", el("span"), el("div.axis", ticks), el("span")),
    el("ul.legend", GROUPS.map(([group, meaning]) => el(`li.${group}`, meaning))),
    all.some(([, boot]) => boot.cut > 0) && el("p.dim.note", `* A wait of more than ${span(LONG_MS)} is not drawn.`),
  ];
}

function size(bytes) {
  const [unit, name] = [[2 ** 40, "TiB"], [2 ** 30, "GiB"]].find(([unit]) => bytes >= unit) ?? [2 ** 20, "MiB"];
  return `${(Math.floor((bytes * 10) / unit) / 10).toFixed(1)} ${name}`;
}

function versions({ machines }) {
  const hasSystem = machines.some((machine) => machine.system);
  const age = (days) => (days === 1 ? "1 day old" : `${days} days old`);
  const system = ({ system, keeps_system }) =>
    system ? el("td", el("span.mono", system.version), system.age_days != null && ` · ${age(Math.floor(system.age_days))}`)
      : el("td.dim", keeps_system ? "its own" : "-");
  const rows = machines.map((machine) =>
    el("tr", heading(machine.name), hasSystem && system(machine),
      ["k3s", "kernel", "agent"].map((part) => el("td.mono", machine.versions[part] ?? "-"))));
  return table(["Name", ...(hasSystem ? ["OS image"] : []), "k3s", "Kernel", "Agent"], rows);
}

function notices({ source, cluster, stand_ins }) {
  const note = (message) => renderCondition({ severity: "info", message });
  return [
    source === "lan" && note("The provisioner does not answer. This status comes directly from the nodes."),
    cluster.conditions.map(renderCondition),
    stand_ins.length > 0 && note("Some parts are stand-ins. The details of each machine name them."),
  ];
}

export function render(answer) {
  const byName = (a, b) => a.name.localeCompare(b.name, "en", { numeric: true });
  last = { ...answer, status: { ...answer.status, machines: answer.status.machines.map(withActivity).sort(byName) } };
  const { status, now_unix_ms: now } = last;
  const { cluster } = status;
  const counts = new Map([["ready", 0]]);
  for (const { state } of status.machines) counts.set(state, (counts.get(state) ?? 0) + 1);
  const ready = `${counts.get("ready")} of ${status.machines.length - (counts.get("removed") ?? 0)} ready`;
  const backup = cluster.backup?.made_unix_ms && `last backup ${ago(now, cluster.backup.made_unix_ms)}`;
  const vip = cluster.vip && `virtual IP ${cluster.vip} on ${answer.vip_holders.join(" and ") || "no server"}`;
  const about = ["Muster", cluster.state === "none" && "cluster not created yet", cluster.k3s && `k3s ${cluster.k3s}`, vip, backup];
  document.title = `${ready} · ${cluster.name} · Muster`;
  show("cluster", el("h1", cluster.name), el("p.dim", about.filter(Boolean).join(" · ")));
  show("summary", [...counts].map(([state, count]) =>
    pill(count ? tone(state) : "idle", state === "ready" ? ready : `${count} ${state}`)));
  show("notices", notices(status));
  show("machines", machines(status, now));
  show("changes", changes(status));
  show("etcd", etcd(status));
  show("boots", boots(status, now));
  show("versions", versions(status));
  document.querySelector("main").hidden = false;
}

async function refresh() {
  let answer;
  try {
    answer = await (await fetch("status")).json();
  } catch {
    answer = { error: "muster ui does not answer", hints: ["start it again, and open its new URL"] };
  }
  setTimeout(refresh, EVERY_MS);
  document.querySelector("main").classList.toggle("stale", !answer.status);
  if (answer.status) {
    show("lost");
    return render(answer);
  }
  const since = last && el("p", `Showing the status as of ${new Date(last.now_unix_ms).toLocaleTimeString()}.`);
  document.title = "no answer · Muster";
  show("summary", pill("bad", "no answer"));
  show("lost", el("div.notice.bad", el("p", answer.error), answer.hints.map(nextStep), since));
}

document.getElementById("machines").addEventListener("click", ({ target: button }) => {
  const { name } = button.dataset;
  if (name === undefined) return;
  if (!opened.delete(name)) opened.add(name);
  button.setAttribute("aria-expanded", opened.has(name));
  show("machines", machines(last.status, last.now_unix_ms));
});

refresh();
