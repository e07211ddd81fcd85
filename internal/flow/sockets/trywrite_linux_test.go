package sockets

import (
	"crypto/tls"
	"io"
	"testing"
)

func TestTryWriteNeverWaits(t *testing.T) {
	for name, pool := range map[string]*Pool{"in a pool": NewPool(64 << 20), "plain": nil} {
		t.Run(name, func(t *testing.T) {
			client, server := connect(t, pool, nearHost)
			tryWrite := TryWriteOf(server)
			piece := make([]byte, 4<<10)
			total := 0
			for written := len(piece); written > 0; total += written {
				written = tryWrite(piece)
			}
			must(t, server.Close())
			if written := tryWrite(piece); written != 0 {
				t.Errorf("a closed connection took %d bytes", written)
			}
			received, err := io.Copy(io.Discard, client)
			if err != nil || total == 0 || received != int64(total) {
				t.Errorf("the client got %d of %d bytes (error %v)", received, total, err)
			}
		})
	}
}

func TestTLSHasNoTryWrite(t *testing.T) {
	_, server := connect(t, nil, nearHost)
	if TryWriteOf(tls.Server(server, new(tls.Config))) != nil {
		t.Error("plain text could be written into a TLS connection")
	}
}
