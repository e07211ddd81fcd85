package main

import (
	"bufio"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/network/tlsfiles"
	"github.com/flotilla-kv/flotilla/internal/testkit/tlstest"
	"github.com/flotilla-kv/flotilla/node"
)

// securedNodes has the certificates and the files of a cluster's nodes.
type securedNodes struct {
	ca    *tlstest.CA
	pairs []tlstest.Pair
	files []tlstest.Files
}

func (c testCluster) bootstrapWithTLS(nodes int) securedNodes {
	s := securedNodes{ca: tlstest.NewCA(c.t, "ca")}
	for i := range nodes {
		s.pairs = append(s.pairs, s.ca.Node(c.t, c.Nodes[c.AddNode()].Host))
		s.files = append(s.files, tlstest.FilesIn(c.t.TempDir()))
		s.files[i].Write(c.t, s.pairs[i], s.ca)
	}
	c.TLS = s.configFor(c.t, s.ca.Client(c.t))
	c.Adjust = func(i int, o *node.Options) { o.TLS, o.EtcdListen = tlsfiles.Paths(s.files[i]), c.Etcd(i) }
	c.Bootstrap(nodes, smallShape)
	return s
}

func (s securedNodes) configFor(t *testing.T, pair tlstest.Pair) *tls.Config {
	return &tls.Config{RootCAs: s.ca.Pool(), Certificates: []tls.Certificate{pair.TLS(t)}}
}

func (s securedNodes) flagsFor(t *testing.T, pair tlstest.Pair) string {
	files := tlstest.FilesIn(t.TempDir())
	files.Write(t, pair, s.ca)
	return strings.Join(tlsArgs(files), " ")
}

// setList gives some nodes a revocation list, and waits as long as they may take to load it.
func (s securedNodes) setList(t *testing.T, list []byte, nodes ...int) {
	for _, i := range nodes {
		tlstest.Replace(t, s.files[i].CA, slices.Concat(s.ca.PEM, list))
	}
	time.Sleep(10 * time.Second)
}

// exchange sends a request, and reads the first line of the reply.
func exchange(conn net.Conn, request string) error {
	if _, err := conn.Write([]byte(request)); err != nil {
		return err
	}
	conn.SetReadDeadline(time.Now().Add(5 * time.Second))
	_, err := bufio.NewReader(conn).ReadString('\n')
	return err
}

func TestARevokedClientLosesAllPorts(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		s := c.bootstrapWithTLS(1)
		stolen := s.ca.Client(t)
		revoked, kv := c, c.ClientWithTLS(s.configFor(t, stolen))
		c.flags, revoked.flags = s.flagsFor(t, s.ca.Client(t)), s.flagsFor(t, stolen)
		_, err := kv.Put(t.Context(), "k", []byte("before"))
		c.noError(err)
		requests := map[string]string{c.RESP(0): "PING\r\n", c.FinderAddr(0): "PING\r\n", c.Etcd(0): "GET /version HTTP/1.1\r\nHost: a\r\n\r\n"}
		open := func(config *tls.Config) map[string]net.Conn {
			conns := make(map[string]net.Conn)
			for addr := range requests {
				conns[addr], err = c.DialTLS(t.Context(), addr, config)
				c.noError(err)
				t.Cleanup(func() { conns[addr].Close() })
			}
			return conns
		}
		expect := func(what string, conns map[string]net.Conn, areServed bool) {
			t.Helper()
			for addr, conn := range conns {
				if err := exchange(conn, requests[addr]); (err == nil) != areServed || errors.Is(err, os.ErrDeadlineExceeded) {
					t.Errorf("%s at %s: got the error %v", what, addr, err)
				}
			}
		}
		good, bad := open(c.TLS), open(s.configFor(t, stolen))
		expect("a good connection", good, true)
		expect("a connection before its revocation", bad, true)

		s.setList(t, s.ca.Revoke(t, stolen.Cert), 0)
		expect("a good connection", good, true)
		expect("an open connection", bad, false)
		expect("a new connection", open(s.configFor(t, stolen)), false)
		if _, err := kv.Put(t.Context(), "k", []byte("after")); err == nil {
			t.Error("a Go client with a revoked certificate has written")
		}
		revoked.expect("put k after", exitFailed, "--tls-cert is revoked")
		c.expect("get k", exitOK, "before")
	})
}

func TestARevokedNodeIsCutOff(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		s := c.bootstrapWithTLS(3)
		c.flags = s.flagsFor(t, s.ca.Client(t)) + " --server=" + c.GRPC(0)
		const differ = "are revoked at n1 still work at "
		s.setList(t, s.ca.Revoke(t, s.ca.Client(t).Cert), 0)
		c.await("status", differ, true /* wantPresent */)
		s.setList(t, s.ca.Revoke(t, s.ca.Client(t).Cert), 1, 2)
		c.await("status", "still work at", true /* wantPresent */)

		list := s.ca.Revoke(t, s.pairs[2].Cert)
		s.setList(t, list, 0, 1)
		c.await("status", "(n3, "+c.GRPC(2)+") is down", true /* wantPresent */)
		c.mustRun("put k v")
		c.expect("get k "+s.flagsFor(t, s.pairs[2]), exitFailed, "--tls-cert is revoked")

		s.files[2].Write(t, s.ca.Node(t, c.Nodes[2].Host), s.ca)
		s.setList(t, list, 2)
		c.mustRun("status --check --wait 1m")
		c.await("status", "still work at", false /* wantPresent */)
	})
}

func TestStatusWarnsOfAnOutdatedList(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		s := c.bootstrapWithTLS(1)
		c.flags = s.flagsFor(t, s.ca.Client(t))
		s.setList(t, s.ca.RevokeWith(t, func(l *x509.RevocationList) { l.NextUpdate = time.Now() }), 0)
		c.await("status", "a revocation list in --tls-ca is outdated", true /* wantPresent */)
		c.mustRun("status --check")
	})
}
