// Package hosts turns host names from flags into addresses: the address at which a port listens,
// and the address at which other machines can reach it.
//
// # Contract
//
//   - [Resolve] resolves a host once. To check an address and then listen at it, use the same result for both.
//   - [Finder.OwnAddress] returns a loopback address only if there is no better one. It consults the routing table, and
//     sends no packets.
package hosts
