// Sends a datagram to a name, which Go's own resolver looks up, and prints the answer.
package main

import (
	"net"
	"os"
)

func main() {
	dialer := net.Dialer{Resolver: &net.Resolver{PreferGo: true}}
	connection, err := dialer.Dial("udp", os.Args[1]+":7")
	if err != nil {
		os.Stdout.WriteString("unknown")
		return
	}
	connection.Write([]byte("echo"))
	text := make([]byte, 64)
	size, _ := connection.Read(text)
	os.Stdout.Write(text[:size])
}
