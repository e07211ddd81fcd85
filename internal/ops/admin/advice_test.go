package admin

import (
	"net"
	"os"
	"strings"
	"syscall"
	"testing"
)

func TestDialAdvice(t *testing.T) {
	dial := func(err error) error { return &net.OpError{Op: "dial", Err: err} }
	for want, err := range map[string]error{
		"unknown host name h":                         dial(&net.DNSError{Err: "no such host", Name: "h", IsNotFound: true}),
		"cannot look up the host name h: misbehaving": dial(&net.DNSError{Err: "misbehaving", Name: "h"}),
		"no node is running there":                    dial(os.NewSyscallError("connect", syscall.ECONNREFUSED)),
		"no route to this host":                       dial(os.NewSyscallError("connect", syscall.EHOSTUNREACH)),
		"a firewall":                                  dial(os.ErrDeadlineExceeded),
		"permission denied":                           dial(os.NewSyscallError("connect", syscall.EACCES)),
	} {
		if got := dialAdvice("h:7000", err); !strings.Contains(got, want) {
			t.Errorf("%v: %q, want %q", err, got, want)
		}
	}
}

func TestBothPortsForRedisClientsLeadToTheGRPCPort(t *testing.T) {
	for _, addr := range []string{"10.0.0.4:7012", "10.0.0.4:7014"} {
		for _, probe := range []probeResult{{plain: protocolRedis}, {tls: true, inTLS: protocolClosed}} {
			if advice := portAdvice(addr, probe, probe.tls); !strings.HasSuffix(advice, "10.0.0.4:7010") {
				t.Errorf("%s, %+v: the advice is %q, want port 7010", addr, probe, advice)
			}
		}
	}
}
