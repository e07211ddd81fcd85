// Package neighbours connects gossip with the shard map and the controller.
//
// [Neighbours] knows the other nodes that gossip has found, passes their changes and hints on, and looks for existing
// clusters before a new one is created. Gossip only suggests: where membership matters, a node counts only if the shard map
// lists it.
//
// Gossip starts before the controller. Until [Neighbours.Attach] is called, there is no map, and changes are not passed on.
package neighbours
