// Package pipelines has a model of shared transactions, which docs/decisions/0098 describes. Its tests go through every order of
// events. They check that the guarantees hold, and that they fail without any one rule. The model shares no code with the
// product.
//
// A connection has one run of commands in flight, and a run takes effect as a whole. So its pipeline keeps its order if
// runs are strictly serializable. The model checks that against an ideal store, in which each transaction takes effect when
// it is decided:
//
//	results   each command returns what it does in the ideal store, and both stores end with the same contents
//	fresh     a read sees all that was decided before it began
//	expiry    a key that was seen to have expired does not come back
//	restore   a backup has what was decided by its cut, and that is a prefix of each key's writes
//	view      so does a view
//	progress  all requests end, and all marks go, without a time-out while their router lives
//
// It has two keys, and no Raft, sessions, limits or recovered groups. The model in the parent directory covers late and
// repeated steps of a transaction, and reads of several keys, for which a mark is a lock.
package pipelines
