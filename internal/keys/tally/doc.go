// Package tally adds up keys and their bytes by database and by prefix, in bounded memory, and knows the error of each
// sum. It has no clock, no I/O and no goroutines.
//
// # The tree
//
// A [Tree] has a node for each database and each virtual etcd. Below a database it has a node for each prefix that ends
// in a separator, such as "user:" and "user:17:". A node's sum includes those of its children.
//
// Most prefixes hold an ID, and have few keys. If a tree has too many nodes, it drops the smallest. Their keys stay in
// the sums of their parents. A parent remembers its largest dropped child. A child that appears later may have missed
// that much, which counts toward its margin. This is the lossy counting of Manku and Motwani, with a bound for each
// parent. So the IDs below "user:" do not blur "user:" or its neighbours.
//
// # Draws
//
// A tree holds either exact counts, or draws. Each draw is an independent estimate of all sums. [Tree.Average] turns
// draws into their mean and its variance. After that, trees of both kinds can be merged.
//
// # Margins
//
// The margin of a sum is twice its standard error, plus three times what one draw stands for, plus what its node may
// have missed. The second term covers keys that few draws or none have met: if n draws miss something, its share is
// below 3/n in 19 of 20 cases.
package tally
