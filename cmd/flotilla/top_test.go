package main

import (
	"encoding/json"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/inspectcmd"
	"github.com/flotilla-kv/flotilla/node"
)

func TestTopNamesTheBusiestClient(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		const memory = 4 << 30
		c.Adjust = func(_ int, o *node.Options) { o.Memory = memory }
		c.Bootstrap(3, smallShape)
		for _, line := range []string{"top --sort size", "top --interval 0", "top --limit 0", "start --memory 512", "dev --memory lots"} {
			c.expect(line, exitUsage, "want")
		}
		conn, err := c.Dial(t.Context(), "tcp", c.RESP(1))
		c.noError(err)
		defer conn.Close()
		go io.Copy(io.Discard, conn)
		time.AfterFunc(time.Second, func() { io.WriteString(conn, "CLIENT SETNAME batch\r\n"+strings.Repeat("GET k\r\n", 199)) })

		var got inspectcmd.TopJSON
		c.noError(json.Unmarshal([]byte(c.expect("top --sort requests -o json", exitOK, "batch")), &got))
		if first := got.Clients[0]; first.Name != "batch" || first.Port != "redis" || first.RequestsPerS != 100 || first.SentBytesPerS == 0 {
			t.Errorf("got the first client %+v, want batch with 100 requests a second", first)
		}
		if len(got.Nodes) != 3 || got.Nodes[0].MemoryLimitBytes == 0 || got.Nodes[0].MemoryLimitBytes > memory {
			t.Errorf("got the nodes %+v, want three with a memory limit", got.Nodes)
		}
		c.expect("top --node "+c.Nodes[1].Name, exitOK, "batch")

		c.Kill(1)
		c.Kill(2)
		c.expect("top", exitOK, "Not observed: "+c.Nodes[2].Name)
	})
}
