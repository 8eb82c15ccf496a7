if [ ! -e /var/www/html/index.php ]; then
    rm -f /usr/share/wordpress/.htaccess /usr/share/wordpress/wp-includes/certificates/ca-bundle.crt
    cp -RL /usr/share/wordpress/. /var/www/html
    cat > /var/www/html/wp-config.php <<'END'
<?php
foreach (['DB_HOST', 'DB_NAME', 'DB_USER', 'DB_PASSWORD'] as $name) {
    define($name, getenv("WORDPRESS_$name"));
}
define('WP_HTTP_BLOCK_EXTERNAL', true);
define('DISABLE_WP_CRON', true);
$table_prefix = 'wp_';
require_once ABSPATH . 'wp-settings.php';
END
    chown -R nobody /var/www/html
fi
printf 'extension=%s\n' ctype fileinfo mysqlnd mysqli xml > /etc/php/8.2/apache2/php.ini
cat > /etc/apache2/apache2.conf <<'END'
LoadModule mpm_prefork_module /usr/lib/apache2/modules/mod_mpm_prefork.so
LoadModule authz_core_module /usr/lib/apache2/modules/mod_authz_core.so
LoadModule dir_module /usr/lib/apache2/modules/mod_dir.so
LoadModule php_module /usr/lib/apache2/modules/libphp8.2.so
ServerName wordpress
Listen 80
User nobody
Group nogroup
PidFile /tmp/apache2.pid
ErrorLog /dev/stderr
DocumentRoot /var/www/html
DirectoryIndex index.php
<FilesMatch \.php$>
    SetHandler application/x-httpd-php
</FilesMatch>
END
rm -f /tmp/apache2.pid
exec "$@"
