package exporter

import (
	"context"

	"github.com/flotilla-kv/flotilla/internal/redis/rdb"
)

// probeBacklen finds out how the server encodes the back length of a listpack entry, which differs between servers. It
// has the server write a listpack, and looks at the result. It uses the given key for that listpack, so the caller
// must send the key's real value next.
func (s *server) probeBacklen(ctx context.Context, db int, key []byte) (rdb.Backlen, error) {
	if err := s.queue(ctx, db, []byte("UNLINK"), key); err != nil {
		return 0, err
	}
	if err := s.queue(ctx, db, []byte("XADD"), key, decimal(1), []byte("probe"), rdb.BacklenProbe()); err != nil {
		return 0, err
	}
	if err := s.flush(ctx); err != nil {
		return 0, err
	}
	replies, err := s.exchange(ctx, selectCommand(db), [][]byte{[]byte("DUMP"), key})
	if err != nil {
		return 0, err
	}
	form, err := rdb.BacklenOf(replies[1].Data)
	if err != nil {
		return 0, permanentErrorf("cannot send the stream %.200q to %s: %w", key, s.addr, err)
	}
	return form, nil
}
