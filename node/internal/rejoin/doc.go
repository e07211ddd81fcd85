// Package rejoin deletes the data of a node that its cluster has removed, so that the node can join as a new one.
//
// A deletion begins with a mark in the data dir, and ends by removing it. So the next start can complete a deletion that was
// interrupted at any point.
//
// # What it refuses
//
// It deletes nothing while a node uses the data dir, and no file that the node has not made. [CheckMajorities] fails if the
// data may be the last copy.
package rejoin
