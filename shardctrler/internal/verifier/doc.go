// Package verifier decides when the replicas of each group are compared, and what the results of all checks for damage
// mean. Package shardctrler has the RPCs, and passes in a [CompareFunc] that compares one key range.
//
//   - [Background] runs at the leader of the config group. It compares all groups within the period of the setting
//     verify-every, and records its progress in the config group, so that the next leader continues there.
//   - [CompareGroup] compares one group at once, for an operator.
//   - [Summarize] combines the reports of the nodes for the status, and names the damage that cannot be repaired.
//
// A pass is one comparison of a group's replicas over all keys. In a dispute, replicas differ and no majority of them
// agrees.
//
// # What it refuses
//
// A range does not count as verified unless every replica was checked and all are equal. The package repairs nothing:
// raft/multiraft does that.
package verifier
