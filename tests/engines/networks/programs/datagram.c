/* With a name: sends a datagram there and prints the answer. Without: sends each datagram back. */
#include <netdb.h>
#include <stdio.h>
#include <sys/socket.h>
#include <unistd.h>

int main(int count, char **words) {
    const char *name = count > 1 ? words[1] : "0.0.0.0";
    struct addrinfo *found, hints = {.ai_socktype = SOCK_DGRAM}; /* asks for A and AAAA, as most programs do */
    char text[64];
    if (getaddrinfo(name, "7", &hints, &found)) return puts("unknown") < 0;
    int own = socket(found->ai_family, SOCK_DGRAM, 0);
    if (count > 1) {
        sendto(own, "echo", 4, 0, found->ai_addr, found->ai_addrlen);
        ssize_t size = recv(own, text, sizeof text, 0);
        return size < 0 || write(STDOUT_FILENO, text, size) < 0;
    }
    if (bind(own, found->ai_addr, found->ai_addrlen)) return 1;
    for (;;) {
        struct sockaddr sender;
        socklen_t length = sizeof sender;
        ssize_t size = recvfrom(own, text, sizeof text, 0, &sender, &length);
        if (size > 0) sendto(own, text, size, 0, &sender, length);
    }
}
