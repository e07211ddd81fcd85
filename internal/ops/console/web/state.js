// The state of the cluster as the node sends it (see State in internal/ops/console), and what follows from it.

// merge applies a merge patch (RFC 7396) in place and returns the new value.
function merge(target, patch) {
  if (!isObject(patch)) return patch;
  if (!isObject(target)) target = Object.create(null);
  for (const [key, value] of Object.entries(patch)) {
    if (value === null) delete target[key];
    else target[key] = merge(target[key], value);
  }
  return target;
}

const maps = ['nodes', 'groups', 'shards', 'loads', 'rates', 'moves', 'events', 'history'];

// update applies a patch to a state, or makes a new one. Maps without entries may be missing in what the node sends.
export function update(state, patch) {
  if ('shards' in patch) counted = undefined;
  const next = merge(state, patch);
  for (const name of maps) next[name] ??= Object.create(null);
  next.queue ??= Object.create(null);
  next.outdated ??= Object.create(null);
  return next;
}

const isObject = value => typeof value === 'object' && value !== null && !Array.isArray(value);

// all lists the values of a map with their IDs, ascending.
export const all = map => Object.entries(map).map(([id, value]) => ({id: Number(id), ...value})).sort((a, b) => a.id - b.id);

export const nodeName = (state, id) => state.nodes[id]?.name ?? `node ${id}`;

// nodeCalled returns the ID of the node with this name, or else with this ID.
export function nodeCalled(state, text) {
  const nodes = all(state.nodes);
  return (nodes.find(node => node.name === text) ?? nodes.find(node => node.name.toLowerCase() === text.toLowerCase()) ??
    nodes.find(node => String(node.id) === text))?.id;
}

export const configGroup = 1;

// outdated returns the time from which the facts of a source date, or 0 if they are current. The page itself sets
// state.lost, to the time at which it last heard from its node.
export const outdated = (state, source) => state.outdated[source] ?? state.lost ?? 0;

// isUnknown reports whether the node has never got the facts of a source.
export const isUnknown = (state, source) => state.outdated[source] < 0;

// operationMicros is the fixed cost of an operation, and of 4 KiB, as in package cost.
export const operationMicros = 10;

// weight is the cost of a shard, in operations a second.
export const weight = load => load ? load.reads + load.writes + load.bytes / 4096 + (load.timed_us ?? 0) / operationMicros : 0;

// shardCount counts the shards again only after a change.
export const shardCount = state => counted ??= Object.keys(state.shards).length;

let counted;

// weights returns the load of each shard. There may be 65,536 once a second, so it reads them by number.
export function weights(state) {
  const all = new Float64Array(shardCount(state));
  for (let shard = 0; shard < all.length; shard++) all[shard] = weight(state.loads[shard]);
  return all;
}

// hottest returns up to n shards with the most load, as {id, load, weight}, the hottest first.
export function hottest(state, n) {
  const top = [];
  let least = 0;
  for (const [id, heavy] of weights(state).entries()) {
    if (heavy <= least) continue;
    top.push({id, load: state.loads[id], weight: heavy});
    if (top.length < 2 * n) continue;
    top.sort(byWeight).length = n;
    least = top.at(-1).weight;
  }
  return top.sort(byWeight).slice(0, n);
}

const byWeight = (a, b) => b.weight - a.weight || a.id - b.id;

// trouble says what is wrong with a group, and how bad it is: 3 if it serves nobody.
export function trouble(group) {
  if (!group.quorum) return {rank: 3, level: 'problem', text: 'no quorum'};
  if (group.empty) return {rank: 0, level: 'moving', text: 'has no shards'};
  if (!group.leader) return {rank: 2, level: 'problem', text: 'no leader'};
  const lags = (group.replicas ?? []).filter(replica => replica.role !== 'learner').map(replica => replica.lag);
  if (lags.some(lag => lag < 0)) return {rank: 1, level: 'warning', text: 'replica missing'};
  if (lags.some(lag => lag >= lagging)) return {rank: 1, level: 'warning', text: 'replica lags'};
  if (lags.length < group.replicas?.length) return {rank: 0, level: 'moving', text: 'serves, gets a replica'};
  return {rank: 0, level: 'ok', text: 'serves'};
}

// lagging is how many entries a replica may be behind before it is worth a word.
const lagging = 1000;

const ended = new Set(['done', 'cancelled', 'failed']);
export const underWay = move => !ended.has(move.phase);

// inStage counts the copies of shards and replicas that are running, waiting or forecast.
export const inStage = ({queue}, stage) => (queue.shards?.[stage] ?? 0) + (queue.replicas?.[stage] ?? 0);

// problemOf finds the first problem about a node, group or move.
export const problemOf = (state, kind, id) => state.health.problems?.find(problem => problem[kind] === id);
