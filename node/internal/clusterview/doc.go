// Package clusterview answers what the parts of a node ask about their cluster: where a node is, whether a group has a
// majority, whether this node is cut off.
//
// A [View] combines the node's identity, its shard map and its pings. It sends no request and waits for nothing, so any
// callback may use it. Its answers may be out of date. They guide routing and reports, and never decide about data.
package clusterview
