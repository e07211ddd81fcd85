// Package cgroup reads the limits that a container or a service manager has set for this process on Linux, and follows
// their changes. It knows cgroups of both versions, and the files with which LXC describes a container as a machine.
// Its functions take the root of the file system.
package cgroup
