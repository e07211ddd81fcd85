// Package requests validates and decodes client requests, and encodes the responses. Invalid requests never reach the
// log.
//
// # Terms
//
//   - A program is a list of Redis commands that run together: one command, several of a pipeline, a MULTI or a script.
//   - A frame is one request with small commands of many callers. Its commands succeed or fail independently.
//   - A spread request has operations on several shards of one group.
//   - A session numbers the writes of one client, so that each takes effect at most once. Its birth is the time at which
//     the client created it. A "number" is a sequence number in a session.
//   - A transaction on several groups is sent in steps. Each step has a part for each of its shards. The home is the
//     group that decides the transaction, and the other groups are participants.
//   - A moment is a reading of a group's hybrid logical clock.
//   - A page is a part of a scan's result, or a part of a large value that is stored like a key.
package requests
