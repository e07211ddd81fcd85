// Package planner decides what the config group should do next, and explains and forecasts those decisions.
//
// # How it works
//
// Everything here is a pure function of a [topology.State] and a [topology.Observed]: no clock, no goroutine, no network.
// Package topology defines the terms.
//
//	Plan        operations, each with its reason
//	Queue       the copies that run or wait
//	Predict     what a change would cause
//	Explain...  why something is where it is
//	Replay      whether a stored decision would be made again
//	UnmetGoals  what is left to do, judged without the planner's rules
//	StallWatch  which of those goals make no progress; it remembers earlier observations
//
// Applying a log entry never runs this package, so it is free to improve. What it calls in package topology is mostly
// frozen. If a rule there does not suit a plan, write another rule here.
//
// # Steps
//
// A plan first builds an index of the cluster (layout.go), with the size of each shard (sizes.go) and the room
// on each disk (disks.go). Then each step decides one thing:
//
//	plan_regroup.go   how many groups there are
//	plan_shrink.go    which groups are removed, also if a growth is taken back
//	plan_separate.go  whether each shard gets its own group
//	plan_replicas.go  what each group needs, and which replicas it has too many
//	plan_repair.go    which learners replace lost or drained voters
//	queue.go          which copies of shards and replicas run
//	plan_zones.go     which replicas move to another zone
//	plan_orders.go    which replicas move, or stay, because an operator has said so
//	plan_leaderzone.go which replicas move into the zone for leaders
//	plan_spread.go    which replicas move to an emptier disk
//	plan_leaders.go   which nodes lead
//	plan_load_leaders.go which leaders leave a hot node
//	plan_load.go      which shards leave a hot node or group; relief_waits.go says when
//	plan_bytes.go     which shards leave a large group
//
// All steps avoid nodes that keep failing; see plan_probation.go. For damaged replicas, see plan_damage.go. For
// groups that have no room for another learner, see member_limit.go, and for a large outage, outage.go. For
// nodes that restart, see plan_restarts.go, and for those without a zone, zoning.go. neighbours.go keeps ranges of
// hash slots together. No step reacts to the small differences that a later step causes, so planning converges.
//
// The planner runs only at protocol.Serving and above. A release may plan differently from the last one, if it proposes only
// operations that the cluster's feature level knows. An operation must also wait for a level if a leader of the last release
// would undo it by moving data.
//
// # Where to add things
//
// A new rule needs:
//
//   - a step in a file plan_*.go, a call in plan.go, and a line in the list above. A step that copies data goes through the
//     queue;
//   - its inputs in topology.Observed and in their encoding (topology/inputs.go), behind a feature level. Otherwise
//     a replay lacks them. Below that level, the planner must ignore them;
//   - if it waits for time to pass: an obstacle in outlook.go, so that operators see what the cluster waits for;
//   - if it decides where something is: a fact in explain.go;
//   - a test on a fleet (fleet_test.go). TestPlansInAnyHistory checks that planning still converges; see world_test.go.
//
// A new operation needs what package topology lists, and its cases in explain_decision.go and explain_check.go. If it
// stays pending, forecast.go and world_copies_test.go must carry it out, and so must reconciler_send.go and execute.go in
// package shardctrler.
//
// A new order needs its command line and its explanation in explain_decision.go. If it copies data, disks.go checks the room.
// world_orders_test.go must draw each order and setting.
// If an order takes time, goals.go must know when it is done.
package planner
