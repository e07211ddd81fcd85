package gossip

import (
	"context"
	"errors"
	"io"
	"log"
	"net"
	"time"

	"github.com/hashicorp/memberlist"
)

// look returns the members that the node at a gossip address considers alive, including itself. Neither side learns of
// the other as a member, so it is safe at the address of a foreign cluster.
//
// To the other node it is an ordinary join. But it comes from a temporary memberlist without members, not even itself. So
// it reveals no member, and all that it learns comes from this address.
func (g *Gossip) look(ctx context.Context, gossipAddr string) ([]Member, error) {
	v := &visitor{ctx: ctx, network: g.options.Network}
	c := memberlist.DefaultLANConfig()
	c.Name = g.name
	c.Transport, c.Merge, c.Alive = v, v, v
	c.ProbeInterval, c.PushPullInterval, c.GossipInterval = 0, 0, 0
	c.TCPTimeout = tcpTimeout
	c.EnableCompression = false
	c.SecretKey = g.options.Key
	c.Logger = log.New(io.Discard, "", 0)
	list, err := memberlist.Create(c)
	if err != nil {
		return nil, err
	}
	_, err = list.Join([]string{gossipAddr})
	return v.members, errors.Join(err, list.Shutdown())
}

// visitor is the transport and the delegate of the memberlist that look uses. It has no port, and makes one connection.
type visitor struct {
	// ctx ends the connection.
	ctx context.Context
	// network is nil for the operating system's network.
	network Network
	members []Member
}

var errOnlyLooking = errors.New("this list takes no members and sends no packets")

// NotifyMerge records the members of the other node.
func (v *visitor) NotifyMerge(peers []*memberlist.Node) error {
	v.members = liveMembers(peers)
	return nil
}

// NotifyAlive refuses every member.
func (v *visitor) NotifyAlive(*memberlist.Node) error { return errOnlyLooking }

// DialTimeout implements memberlist.Transport.
func (v *visitor) DialTimeout(addr string, timeout time.Duration) (net.Conn, error) {
	dial := new(net.Dialer).DialContext
	if v.network != nil {
		dial = v.network.DialContext
	}
	ctx, cancel := context.WithTimeout(v.ctx, timeout)
	defer cancel()
	conn, err := dial(ctx, "tcp", addr)
	if err == nil {
		context.AfterFunc(v.ctx, func() { conn.Close() })
	}
	return conn, err
}

// FinalAdvertiseAddr implements memberlist.Transport. The address is never sent.
func (v *visitor) FinalAdvertiseAddr(string, int) (net.IP, int, error) {
	return net.IPv4(127, 0, 0, 1), 0, nil
}

func (v *visitor) WriteTo([]byte, string) (time.Time, error) { return time.Time{}, errOnlyLooking }
func (v *visitor) PacketCh() <-chan *memberlist.Packet       { return nil }
func (v *visitor) StreamCh() <-chan net.Conn                 { return nil }
func (v *visitor) Shutdown() error                           { return nil }

// liveMembers converts the list of another node. It leaves out members that are dead or cannot be decoded.
func liveMembers(peers []*memberlist.Node) (members []Member) {
	for _, peer := range peers {
		meta, err := decodeMeta(peer.Meta)
		if err == nil && peer.State != memberlist.StateDead && peer.State != memberlist.StateLeft {
			members = append(members, Member{Meta: meta, GossipAddr: peer.Address()})
		}
	}
	return members
}
