// Package verify implements "flotilla verify", which checks a cluster for damage on demand.
//
// [Run] has the nodes read their files, and then has the groups compare their replicas. It repairs nothing itself: a
// check marks a damaged replica, and the cluster repairs it. Run waits for that, and repeats each check that found
// damage or missed a replica. Damage counts as repaired only after such a repetition has found none.
//
// All calls go to one node, which passes them on. If that node fails, another one takes over.
package verify
