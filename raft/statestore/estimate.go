package statestore

import "github.com/flotilla-kv/flotilla/raft/statestore/internal/span"

func (e *pebbleEngine) estimateBytes(lo, hi []byte) (int64, error) {
	s := span.Of(lo, hi)
	if s.IsEmpty() {
		return 0, nil
	}
	if !e.levels.allowsBlobs.Load() {
		return e.files.EstimateByBlocks(s)
	}
	var bytes int64
	err := e.life.stop.Try(func() (err error) { // The estimate needs Pebble's lock, which a failed store never releases.
		bytes, err = e.files.EstimateWithBlobs(s)
		return err
	})
	if err != nil {
		return 0, err
	}
	return bytes, nil
}
