// Package readhook lets a simulation observe and delay the reads of a manual shardkv.Server. The hooks travel in the
// context of Submit, so they are no part of the public API. Other servers ignore them.
package readhook
