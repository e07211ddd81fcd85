// Package cgroup reads the limits that a container or a service manager has set for this process on Linux. It knows
// cgroups of both versions. Its functions take the root of the file system, and return 0 if they find no limit.
package cgroup
