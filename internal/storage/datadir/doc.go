// Package datadir has the checks that need both stores of a data directory: the log in DIR/log, and the state in
// DIR/state. Flotilla's nodes and the hosts of package rsm share them.
//
// It lists all names that they use there (Layout), and refuses a new directory in which one is taken, or
// whose volume is not mounted.
// It refuses two stores that do not belong together, and those with a history that the cluster has lost.
// An Anchor keeps a running node out of a directory that is mounted over its own.
// The package also tells a damaged log which entries the state has already
// applied, so that the log can drop them.
package datadir
