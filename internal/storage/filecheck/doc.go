// Package filecheck reads a node's files to find damage before the data is needed.
//
// Each store lists its files, and knows how to check and repair them. A Checker decides when: once per period in the
// background, and at once on demand. One reading of all files is a pass. The Checker keeps its position, the
// last complete pass and the unsolved problems in a JSON file, called its record. No data depends on that file. If it
// is lost, a new pass begins.
package filecheck
