// Package nodename forms the name that a node has while another node has taken its own.
//
// The config group stores such names, and they are its only record that a node was replaced. So the form must not change.
package nodename
