// Package mounts reads which file systems a Linux machine has mounted, and which it is meant to mount.
//
// It does no I/O: callers pass the contents of /proc/self/mountinfo and /etc/fstab. It skips lines that it cannot parse.
package mounts
