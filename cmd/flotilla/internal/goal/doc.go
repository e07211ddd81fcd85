// Package goal waits until a cluster has carried out an operator's order, for the flag --wait.
//
// A [Goal] is a pure function from [Facts] about the cluster to a [Progress]. [Await] polls the facts. The cluster
// keeps no record of what a single order has left to do, so only the command can tell. A wait ends in one of three ways:
//
//   - The goal is reached.
//   - The goal is undone, by another order, a cancellation or a failed move.
//   - An obstacle has lasted for [Patience]. Obstacles are a pause without an end, a group without a leader, copies that
//     stand still, and a dry run of the planner that does not end at the goal.
//
// A pause with an end is no obstacle. Neither is anything while a node has been down for less than the setting
// replace-after, or its repair has yet to begin. These end by themselves, so the wait only mentions them.
package goal
