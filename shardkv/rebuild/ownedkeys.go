package rebuild

import "github.com/flotilla-kv/flotilla/internal/keys/ownership"

// IsOwned reports whether the key with the given name and expiry ends with its owner. A program may have chosen an expiry
// that is a mark by chance, so the owner must exist. Its reservation is written before its first key, and deleted after
// its last.
//
// IsOwned is safe for concurrent use, after Changes or Settle.
func (c *Cluster) IsOwned(key []byte, expiry int64) (bool, error) {
	number, isMark := ownership.OfMark(key, expiry)
	if !isMark {
		return false, nil
	}
	_, exists, err := c.Expiry(number.Reservation())
	return exists, err
}
