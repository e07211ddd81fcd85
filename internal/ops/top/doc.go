// Package top finds the users and clients that load a cluster most. A [Server] samples the clients of one node, and
// [Sum] adds up the samples of several.
package top
