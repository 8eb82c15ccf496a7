# The posts are in MariaDB, and the uploads in a volume of WordPress.
services:
  wordpress:
    image: wordpress:test
    restart: unless-stopped
    depends_on: [mariadb]
    ports: ["8080:80"]
    environment:
      WORDPRESS_DB_HOST: mariadb
      WORDPRESS_DB_NAME: wordpress
      WORDPRESS_DB_USER: wordpress
      WORDPRESS_DB_PASSWORD: change-me
    volumes:
      - html:/var/www/html

  mariadb:
    image: mariadb:test
    restart: unless-stopped
    environment:
      MARIADB_DATABASE: wordpress
      MARIADB_USER: wordpress
      MARIADB_PASSWORD: change-me
    volumes:
      - db:/var/lib/mysql

volumes:
  html:
  db:
