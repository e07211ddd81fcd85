package keyspace

import "github.com/flotilla-kv/flotilla/internal/base/keyname"

// Receipt records the outcome of a command that must not run twice. The command ONCE stores it, and replies from it if
// the client retries.
//
// A receipt is stored like a page of the command's first key, so locks, moves and backups need no code for it. If its
// ID chose the shard, most commands would span two groups. The price is that reusing an ID with another first key goes
// undetected.
type Receipt struct{ key *Key }

// Receipt returns the receipt with the given ID, whether it exists or not. owner is the stored name of the key to which
// it belongs. That key need not exist.
func (s *Space) Receipt(owner, id []byte) Receipt {
	return Receipt{s.Stored(keyname.Receipt(owner, id))}
}

// Body is what Keep has stored, nil if the receipt does not exist.
func (r Receipt) Body() []byte { return r.key.Bytes() }

// Keep stores the receipt with an expiry in unix ms.
func (r Receipt) Keep(body []byte, expiry int64) {
	r.key.markChanged(written)
	r.key.state = state{exists: true, kind: KindReceipt, expires: expiry, body: body}
}
