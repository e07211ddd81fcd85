// Package measurecmd has the commands that measure and test a cluster: bench, check and verify.
package measurecmd
