// Package phrase formats counts and nodes in messages for people.
//
//	Count(1, "shard")                        1 shard
//	Plural(3, "node is", "nodes are")        3 nodes are
//	New("node %d", Node(2)).Show(names)      node 2 (n3)
//	New("4@%d", NodeName(2)).Show(names)     4@n3
//
// A [Text] has two forms. String returns the form that the config group stores, which must be the same on all replicas
// and in all releases, so it has no names. Show returns the form for people.
package phrase
