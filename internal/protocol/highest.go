//go:build !protocolfirst

package protocol

const highest = Level9
