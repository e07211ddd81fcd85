// Package restartcheck reports whether a node's program could start it again; see node.Options.CheckRestart.
//
// The check reads files, and may hang. A [Checker] therefore runs it in the background, and never makes a report of the node
// or its stop wait for long.
package restartcheck
