package keyspace

import "github.com/flotilla-kv/flotilla/internal/base/keyname"

// Receipt is what is kept of a command that must not run twice.
type Receipt struct{ key *Key }

// Receipt returns the receipt with an ID, whether it exists or not. owner is the stored name of a key, which need not exist either.
func (s *Space) Receipt(owner, id []byte) Receipt {
	return Receipt{s.Stored(keyname.Receipt(owner, id))}
}

// Body is what Keep has stored, nil if the receipt does not exist.
func (r Receipt) Body() []byte { return r.key.Bytes() }

// Keep stores the receipt until a time, in unix ms.
func (r Receipt) Keep(body []byte, until int64) {
	r.key.change(written)
	r.key.state = state{there: true, kind: KindReceipt, expires: until, body: body}
}
