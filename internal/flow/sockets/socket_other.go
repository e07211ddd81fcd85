//go:build !linux

package sockets

import (
	"net"
	"time"
)

// socket is never opened on this system.
type socket struct{}

func openSocket(*net.TCPConn) (_ socket, ok bool) { return socket{}, false }

func prepareListener(*net.TCPListener) {}

func (socket) canGrow() bool                    { return false }
func (socket) resizeReceiveBuffer(from, to int) {}
func (socket) lockReceiveBuffer() int           { return 0 }
func (socket) limitWindow(int)                  {}
func (socket) limitUnsent(int)                  {}
func (socket) restoreDefaults()                 {}
func (socket) roundTrip() time.Duration         { return 0 }
func (socket) held() (bytes [directions]int)    { return bytes }
