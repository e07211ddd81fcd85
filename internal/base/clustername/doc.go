// Package clustername defines the name that an operator may give a cluster.
//
// An address does not identify a cluster, because addresses are reused and mistyped. The cluster ID does, but it is
// random, and unknown until the cluster exists. A name is known beforehand, so nodes, commands and clients can be told
// which cluster to expect. It guards against mistakes, and is no secret.
package clustername
