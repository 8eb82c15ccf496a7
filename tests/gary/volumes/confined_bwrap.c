/* A bwrap that imitates an AppArmor profile. It runs the real one, BWRAP, without the capabilities that begin with DENIED.
 *
 * A profile applies only if the kernel executes the program's own path. With ALWAYS, it applies however this program
 * was started, like a profile that confines the agent.
 */
#include <string.h>
#include <sys/auxv.h>
#include <unistd.h>

int main(int count, char **words) {
    /* The kernel gives the loader's address only to a program that it has executed itself. */
    int is_confined = ALWAYS || getauxval(AT_BASE) != 0;
    int kept = 1;
    for (int next = 1; next < count; next++) {
        if (is_confined && !strcmp(words[next], "--cap-add") && !strncmp(words[next + 1], DENIED, strlen(DENIED)))
            next++;
        else
            words[kept++] = words[next];
    }
    words[kept] = NULL;
    execv(BWRAP, words);
    return 127;
}
