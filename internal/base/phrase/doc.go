// Package phrase formats messages for people: it puts a count of 1 into the singular, and adds the names of nodes.
//
//	format          arguments   result
//	%d nodes are    1           1 node is
//	node %d         2           node 2 (n3)
//	%d@%d           4, 2        4@n3, which is replica 4 at node 2
//
// It changes only the format, which is ours. It never looks into a string among the arguments, so what a user has typed
// stays as it is. To nest one message in another, pass it as a [Text].
package phrase
