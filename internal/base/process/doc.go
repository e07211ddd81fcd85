// Package process tells how much processor time and memory this process uses.
package process
