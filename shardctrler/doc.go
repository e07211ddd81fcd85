// Package shardctrler is the controller of a cluster. The config group (group 1) decides
// which nodes and groups exist and which group serves which shard. This package
// implements each node's side: the Cluster service, the node's registration, its copy of
// the shard map, and, on the leader of the config group, the reconciler.
//
// The state and the log's encoding are in package shardctrler/internal/topology, and the decision logic is in
// shardctrler/internal/planner. Neither does I/O. Tests outside this folder reach them through package ctrltest.
//
// This package is a part of the node, and its API may change in any release.
//
// The comment of package topology defines the terms, such as order, config and epoch.
//
// # The reconciler
//
// The leader of the config group plans operations, commits them to the config group's
// log, sends each to the leader of the group it concerns, and commits the outcome.
//
//	state ──Plan──▶ operations ──Commit──▶ log (ids) ──Execute──▶ group leaders
//	  ▲                                                              │
//	  └────────────── Finish, Observe ◀── responses, node reports ───┘
//
// An operation is in the log before anything is sent, and every step can be repeated.
// So the config group may lose its leader at any point; the next one continues.
// [Reconciler.Turn] runs one turn of this loop, so that a simulator can drive it.
//
// The reconciler backs off if the log refuses an operation as invalid (reconciler_refusals.go), and warns of work that
// makes no progress (reconciler_stalls.go).
//
// # Orders
//
// An order takes effect at most once. Each has a subject, which names what it changes. An order is overtaken if another
// order on its subject takes effect first, and its sender must then try again.
// A new kind of order must go through the functions sendOrder and decideOrder; see orders.go.
//
// # Checks for damage
//
// The leader of the config group also paces the comparison of each group's replicas, and records the progress in
// the config group; see package shardctrler/internal/verifier. Each node paces the check of its own files. The Verifier service runs
// both checks on demand.
//
// # What it refuses
//
//   - A second Init, and an Init on a node that belongs to a cluster or finds one. If
//     several nodes run Init at the same time, one creates the cluster: see founding.go.
//   - A node whose name belongs to another data directory. It takes the name
//     when that node has been down for replace-after: see succession.go.
//   - A data directory of another cluster, and a new node that expects another name than the cluster has.
//   - A node whose release does not support the feature level of the cluster (package
//     internal/protocol). upgrade.go raises the level.
//   - Orders, dry runs and explanations while the cluster is below protocol.Serving: see olddata.go.
//
// # Wiring a node
//
//	ctrl := shardctrler.New(shardctrler.Options{
//		Registration: ...,        // RandomID must be durable in the log store by now
//		Home: node, Shards: kv, Peers: gossip, Dial: conns.Get,
//		Alive: transport.Alive,
//		LastMap: identity.LastNodes, SaveMap: node.saveLastNodes,
//	})
//	grpcServer := grpc.NewServer(ctrl.ServerOptions()...)
//	flotillav1.RegisterClusterServer(grpcServer, ctrl)
//	flotillav1.RegisterFoundingServer(grpcServer, ctrl.Founding())
//	flotillav1.RegisterUpgradesServer(grpcServer, ctrl.Upgrades())
//	flotillav1.RegisterSettingsServer(grpcServer, ctrl.Settings())
//	flotillav1.RegisterHoldsServer(grpcServer, shardctrler.NewHoldsServer(ctrl))
//	flotillav1.RegisterVerifierServer(grpcServer, ctrl.Verifier())
//	flotillav1.RegisterCopiesServer(grpcServer, shardctrler.NewCopiesServer(ctrl))
//	if there is an identity in the log store {
//		host := multiraft.Open(...); start the recorded replicas
//		ctrl.Attach(identity, shardctrler.OverMultiraft(host))
//	}
//	ctrl.Start()
//	...
//	ctrl.BeginStop() // before host.Drain hands over the leaderships
//	ctrl.Close()     // before the host is closed
//
// The node implements [Home]. Its methods Found (for the first node of a new cluster) and Adopt (for a node that joins)
// write the identity, open the host and return OverMultiraft(host). Home.Found also starts replica 1 of group 1 with
// First = {epoch 1, replica 1 on node 1 as the only voter}. Every replica of raft.ConfigGroup gets NewStateMachine:
// ctrl.NewStateMachine.
//
// The node calls ctrl.PeersChanged when gossip reports a change, and
// ctrl.LeaderChanged when multiraft or gossip names a leader. These calls only make the
// controller react faster.
//
// The node watches ctrl.Maps(). On each change it starts the replicas in
// map.Replicas(self) that do not run yet, and gives the addresses to the transport. If it
// runs a replica that the map no longer assigns to it, it asks ctrl.ReplicaState, and
// deletes the replica only if the answer is "removed".
package shardctrler
