// Package managecmd has the commands that change or repair a cluster, and list its parts: node, group, shard, move,
// plan, settings, config and upgrade.
package managecmd
