// Package inspectcmd has the commands that show the state of a cluster: status, events, explain, slow, top, usage and
// debug.
package inspectcmd
