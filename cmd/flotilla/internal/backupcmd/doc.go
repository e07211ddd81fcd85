// Package backupcmd has the commands that copy data into or out of a cluster: backup, import, export, follow, freeze
// and take-over.
package backupcmd
